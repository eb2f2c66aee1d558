// @needs systemd-tmpfiles, pgrep
/** An ordinary user's `kiseki run` on a compute node: logouts, cleaners, signals to the whole job, unwritable directories, and limits. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { logIn, USER } from "../containers/login.ts";
import { cleanUp, TestNode } from "../support/harness.ts";

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

const CACHE = `/tmp/kiseki-cache-${USER}`;
const RUN = "kiseki run data --data-addr $NODE --tenant acme";
const job = (script: string, options = ""): string => `${RUN} ${options} -- bash -ec '${script}'`;

async function session(script: string, prepare = "") {
  return await logIn(node, script, { prepare, timeoutMs: 240_000 });
}

test("[JOB-1, JOB-2] after a logout, a live upgrade and a crash, no signal to the whole job ends the mount", async () => {
  const signals = "TERM INT HUP QUIT XCPU ALRM VTALRM PROF USR1 USR2 RTMIN+3";
  const script = `
    pids() { pgrep -f "kiseki mount-($1)"; }
    rm -r $XDG_RUNTIME_DIR
    kiseki mount --replace data
    while [ $(pids "process|keeper" | wc -l) != 2 ]; do sleep 0.1; done
    kill -KILL $(pids process)
    until kiseki status data > /dev/null 2>&1; do sleep 0.1; done
    before=$(pids "process|keeper")
    rm -r /tmp/kiseki-${USER}
    trap "" ${signals}
    for signal in ${signals}; do kill -s $signal $before $PPID; done
    kiseki cache stats data > /dev/null
    echo weights > data/last
    test "$(pids "process|keeper")" = "$before"`;
  const login = `export XDG_RUNTIME_DIR=/tmp/login; mkdir $XDG_RUNTIME_DIR; ${job(script)}; ls data; ${job("cat data/last")}`;
  expect(await session(login)).toEqual({ status: 0, stdout: "weights\n", stderr: "" });
});

const STAGED = "mkdir -p data/set; seq 300000 > data/set/file; kiseki stage data/set > /dev/null 2>&1";
const DATASETS = 'kiseki cache stats --json data | grep -c /set\\" || true';

test("[JOB-2] systemd-tmpfiles spares a pool, and the deletion of its empty directories costs no dataset", async () => {
  const script = `${STAGED}
    touch /tmp/old; echo "d /tmp - - - 0" > clean.conf; systemd-tmpfiles --clean $PWD/clean.conf; test ! -e /tmp/old
    find ${CACHE} -type d -empty -delete
    kiseki status data > /dev/null; ${DATASETS}; ls ${CACHE}/acme/*/chunks | wc -l`;
  expect(await session(job(script))).toMatchObject({ status: 0, stdout: "1\n256\n" });
});

test.each([
  ["all of /tmp", "", "until rm -rf /tmp/*; do :; done"],
  [
    "all of /tmp, in a user namespace",
    "kiseki namespace create own --data-addr $NODE --tenant acme >&2; KISEKI_NAMESPACE=own unshare -Urm",
    "until rm -rf /tmp/*; do :; done",
  ],
  ["the files in /tmp", "", "find /tmp -type f -delete"],
])("[JOB-2] after the deletion of %s, staging and a live upgrade work", async (_, via, clean) => {
  const script = `${STAGED}; ${clean}
    while [ $(${DATASETS}) = 1 ]; do sleep 0.1; done
    kiseki stage data/set > /dev/null; kiseki mount --replace data; kiseki status data > /dev/null
    ${DATASETS}; seq 300000 | cmp - data/set/file`;
  expect(await session(`${via} ${job(script)}; ls ${CACHE}`)).toMatchObject({ status: 0, stdout: "1\nnode.lock\n" });
});

test("[JOB-2] a pool that cannot be restored is a problem in status, until a live upgrade creates another", async () => {
  const script = `mv ${CACHE} /tmp/moved
    until kiseki status data | grep -o "its pool is gone (it was moved"; do sleep 0.1; done
    kiseki mount --replace data; kiseki status data > /dev/null; ${STAGED}`;
  expect(await session(job(script))).toMatchObject({ status: 0, stdout: "its pool is gone (it was moved\n" });
});

const fill = (path: string): string => `mkdir -p ${path}; mount -t tmpfs -o size=64k none ${path}; head -c 64k /dev/zero > ${path}/filler`;
const READ_ONLY_HOME = "mkdir /home/user/.local; mount -t tmpfs -o ro none /home/user/.local";
const READ_ONLY = `${READ_ONLY_HOME}; mount -o remount,ro /tmp`;

test.each([
  ["a read-only home", READ_ONLY_HOME, [/cannot write the log .*EROFS.*, so the log is \/tmp\/kiseki-/]],
  ["a full home and /tmp", `${fill("/home/user/.local")}; ${fill("/tmp")}`, [/ENOSPC.* nothing is logged/, /no disk cache.*ENOSPC/]],
  ["a read-only home and /tmp", READ_ONLY, [/EROFS.* nothing is logged/, /no disk cache.*read-only/]],
])("[JOB-3] with %s, a job runs with a warning", async (name, prepare, warnings) => {
  const stored = "kiseki cat kiseki://default/result --data-addr $NODE --tenant acme";
  const { status, stdout, stderr } = await session(`${job(`echo ${name} > data/result`)}; ${stored}`, prepare);
  expect(stderr.trimEnd().split("\n")).toEqual(warnings.map((warning) => expect.stringMatching(warning)));
  expect({ status, stdout }).toEqual({ status: 0, stdout: `${name}\n` });
});

test.each([
  ["--log-file /tmp/log", "kiseki: can't write the log /tmp/log"],
  [`--cache-dir ${CACHE}`, `kiseki: cache_dir ${CACHE}: read-only`],
])("[JOB-3] %s is an error if it cannot be created", async (option, error) => {
  expect(await session(job("echo ran", option), READ_ONLY)).toEqual({ status: 1, stdout: "", stderr: expect.stringContaining(error) });
});

test("[JOB-4] a job deletes old job logs, and its own unless that has a warning", async () => {
  const script = `logs=.local/state/kiseki; mkdir -p $logs
    touch -d "8 days ago" $logs/{old.job.log,mount.log}; touch -d "2 days ago" $logs/recent.job.log
    ${job("true")}; echo $(ls -A $logs)
    echo '{"level":40,"msg":"a warning"}' > $logs/home-user-data.job.log; ${job("true")}; echo $(ls -A $logs)`;
  expect((await session(script)).stdout).toBe("mount.log recent.job.log\nhome-user-data.job.log mount.log recent.job.log\n");
});

test("[JOB-4] the logs of a job stay after any failure, also when a later job with the same mountpoint succeeds", async () => {
  const script = `logs=.local/state/kiseki
    show() { echo $1: $(ls -A $logs); }
    both() { kiseki run --mkdir $1 --results $1-results --data-addr $NODE --tenant acme "\${@:2}" 2> /dev/null || echo status $?; }
    both good -- true; show success
    both exits -- false; both exits -- true; show status; rm $logs/*
    both cancelled -- bash -c 'trap "exit 0" TERM; kill $PPID; while :; do sleep 0.1; done'; show signal; rm $logs/*
    both lost -- fusermount3 -u lost-results; show flush; rm $logs/*
    both unmounted --results-namespace none -- true; show mount`;
  const logs = (name: string): string => `home-user-${name}-results.job.log home-user-${name}.job.log`;
  expect((await session(script)).stdout.trimEnd().split("\n")).toEqual([
    "success:",
    "status 1",
    `status: ${logs("exits")}`,
    `signal: ${logs("cancelled")}`,
    "status 125",
    `flush: ${logs("lost")}`,
    "status 1",
    `mount: ${logs("unmounted")}`,
  ]);
});

test.each([
  ["-v", 1_048_576, "--cache-l1-max 1G"],
  ["-v", 4_194_304, "--cache-l1-max 4G"],
  ["-u", 20, "--transfer-workers 16"],
])("[JOB-5] under ulimit %s %d, the error and doctor name the limit", async (flag, limit, options) => {
  // In its own user namespace, the limit does not count the processes of other tests.
  const limited = `ulimit ${flag} ${limit}; kiseki doctor 2>&1; exec ${RUN} ${options} -- true`;
  const { status, stdout, stderr } = await session(`unshare -Urm bash -c '${limited}'`);
  expect(stderr).toMatch(new RegExp(`^kiseki: (?!internal).*ulimit ${flag} is ${limit}\\b.*\\n$`));
  expect(stdout).toContain(`ulimit ${flag} is ${limit}`);
  expect(status).toBe(1);
});

test("[JOB-5] a job with 8 workers runs under the ulimit -v of LIMITS.md", async () => {
  const script = `ulimit -v 8388608; ${job("seq 3000000 > data/large; tail -n 1 data/large", "--transfer-workers 8")}`;
  expect(await session(script)).toEqual({ status: 0, stdout: "3000000\n", stderr: "" });
});
