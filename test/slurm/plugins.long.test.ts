/** contrib/slurm on two nodes of a real Slurm with job_container/tmpfs and PrivateData=jobs, and with grants that end during a job. */
import { afterAll, afterEach, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { cleanUp } from "../support/harness.ts";
import { CONF, CONNECTION, SITE_CONF as RECOMMENDED_CONF, SCRIPTS, SlurmCluster } from "./cluster.ts";

setDefaultTimeout(400_000);

const SITE_CONF = `${RECOMMENDED_CONF.replace("PrologFlags=Alloc", "PrologFlags=Alloc,Contain")}
JobContainerType=job_container/tmpfs
PrivateData=jobs
NodeName=compute2 CPUs=8 Port=6819
`;
const GRANTS = "KISEKI_SLURM_GRANT_COMMAND='/usr/share/kiseki/slurm/grant.sh $SLURMD_NODENAME'";
/** For job scripts. */
const WAIT = "touch started-$SLURM_JOB_ID; until [ -e go-$SLURM_JOB_ID ]; do sleep 0.1; done";
const OWN_MOUNT = "kiseki run --mkdir /tmp/data --data-addr node1:9100 --tenant acme --";
/** Writes before and after it waits, and closes nothing: a shell's redirection would flush the file. */
const WRITER = `import os, time
job, file = os.environ["SLURM_JOB_ID"], open(os.environ["KISEKI_MOUNTPOINT"] + "/kept", "wb", 0)
file.write(b"first;"); open("started-" + job, "w").close()
while not os.path.exists("go-" + job): time.sleep(0.05)
file.write(b"second;"); open("written", "w").close()
time.sleep(600)`;
const COMPLETED = { state: "COMPLETED", exitCode: "0:0" };

let slurm: SlurmCluster;

const onSecondNode = (script: string, stdin = ""): Promise<string> =>
  slurm.ok(`nsenter --mount --target $(< /run/slurm/compute2.pid) bash -ec '${script}'`, stdin);
const settings = (more: readonly string[]): string => [...CONNECTION.split(" "), ...more, ""].join("\n");
const configure = (...more: string[]): Promise<string> => slurm.ok(`cat > ${CONF}`, settings(more));
const proceed = (job: string): Promise<string> => slurm.ok(`touch ~jobuser/go-${job}`);
const stored = (name: string): Promise<string> => slurm.ok(`cat /mnt/observer/${name}`);
const firstNodeState = (): Promise<string> => slurm.ok("sinfo --noheader --nodes=compute1 --format=%T");
const untilIdle = (): Promise<void> => slurm.untilTrue("idle nodes", async () => String(await slurm.nodeStates()) === "IDLE,IDLE");

/** Submits a script to the first node, and returns the job's id when it waits. */
async function start(options: string, script: string): Promise<string> {
  const job = await slurm.submit(`sbatch --nodelist=compute1 ${options} <<'END'\n#!/bin/bash -e\n${script}\nEND`);
  await slurm.until(`test -e ~jobuser/started-${job}`);
  return job;
}

/** Every grant lasts this long, whatever the job's time limit. */
async function configureIssuer(lifetimeSeconds: number): Promise<void> {
  const rules = ["KISEKI_CREDENTIALS=/etc/kiseki/acme.json", "GRANT_CA=/run/storage/pki", "namespaces_of_job() { echo default; }"];
  await slurm.ok("cat > /etc/kiseki/grants.conf", settings([...rules, "GRANT_LIFETIME_MAX=0", `GRANT_MARGIN=${lifetimeSeconds}`]));
}

/** Those that have not expired. */
async function grantsOf(job: string): Promise<{ serial: string; expires: string; revoked: boolean }[]> {
  const lines = await slurm.ok(`kiseki tenant grants acme --ca /run/storage/pki --json | grep ':job-${job}"' || true`);
  return lines.split("\n").flatMap((line) => (line === "" ? [] : [JSON.parse(line)]));
}

/** Waits until the grants that the job has now have expired. */
async function outlastGrants(job: string): Promise<void> {
  const expiryMs = Date.parse((await grantsOf(job)).at(-1)?.expires ?? "");
  await slurm.until(`test $EPOCHSECONDS -gt ${expiryMs / 1_000 + 2}`);
}

async function revoke(job: string): Promise<void> {
  await slurm.ok(`kiseki tenant revoke acme --ca /run/storage/pki --label jobuser@compute1:job-${job}`);
  await slurm.until(`kiseki status /var/cache/kiseki/job-${job}.mnt 2>&1 | grep -q revoked`);
}

beforeAll(async () => {
  slurm = await SlurmCluster.start(SITE_CONF);
  await configure();
  await onSecondNode(`cat > ${CONF}`, settings([]));
  await slurm.ok(`${CONNECTION} kiseki mount /mnt/observer -o meta_ttl_ms=0; cd /mnt/observer; chmod 777 .
    mkdir train; head -c 3000000 /dev/urandom > train/large; sync .`);
});
afterAll(cleanUp);

afterEach(async () => {
  await configure();
  await onSecondNode(`cat > ${CONF}`, settings([]));
  const leftovers = "find /var/cache/kiseki /run/kiseki-slurm -mindepth 1 -maxdepth 1 2> /dev/null || true";
  expect([await slurm.ok(leftovers), await onSecondNode(leftovers)]).toEqual(["", ""]);
  await slurm.until("! pgrep -u jobuser && ! pgrep -f 'renew-grant[.]sh'");
  expect(await slurm.nodeStates()).toEqual(["IDLE", "IDLE"]);
});

test("[OUTAGE-5] the Epilog ends a mount that a later job's container and a login shell still have", async () => {
  const script = `kiseki cache stats $KISEKI_MOUNTPOINT > /dev/null; ${WAIT}; echo result > $KISEKI_MOUNTPOINT/first`;
  const first = await start("--comment 'kiseki-mount kiseki:/train'", script);
  const later = await start("", `grep -c job-${first}.mnt /proc/self/mounts; ${WAIT}; grep -c job-${first}.mnt /proc/self/mounts || true`);
  const shell = await slurm.asUser(`exec 5< /var/cache/kiseki/job-${first}.mnt/train/large; sleep 600 &> /dev/null & echo $!`);
  await proceed(first);
  expect(await slurm.result(first)).toEqual({ ...COMPLETED, output: "" });
  expect([await stored("first"), await slurm.ok("ls /var/cache/kiseki"), await slurm.ok("sinfo --noheader --list-reasons")]).toEqual([
    "result",
    "",
    "",
  ]);
  await slurm.ok(`kill ${shell}`);
  await proceed(later);
  expect(await slurm.result(later)).toEqual({ ...COMPLETED, output: "1\n0" });
});

test("a job runs on two nodes, whichever of them has failed to stage", async () => {
  const task = `${OWN_MOUNT} sh -c 'echo $SLURMD_NODENAME $(wc -c < /tmp/data/train/large) \${KISEKI_CACHE_POOL_ID:+staged}'`;
  const script = `#!/bin/bash\nset -o pipefail\nsrun ${task} 2>&1 | grep ^compute | sort`;
  const lines = async (): Promise<string[]> => {
    const { state, output } = await slurm.result(await slurm.submit(`sbatch --nodes=2 --comment kiseki:/train <<'END'\n${script}\nEND`));
    return [state, ...output.split("\n").filter((line) => line.startsWith("compute"))];
  };
  await onSecondNode(`cat > ${CONF}`, settings(["KISEKI_CACHE_L2_MAX=1M"]));
  expect(await lines()).toEqual(["COMPLETED", "compute1 3000000 staged", "compute2 3000000"]);
  await onSecondNode(`cat > ${CONF}`, settings([]));
  await configure("KISEKI_CACHE_L2_MAX=1M");
  expect(await lines()).toEqual(["COMPLETED", "compute1 3000000", "compute2 3000000 staged"]);
});

test("a job runs on two nodes, whichever of them has a kept pool and whichever has staged privately", async () => {
  await slurm.ok("kiseki snapshot create /mnt/observer kept");
  const staged = `\${KISEKI_CACHE_POOL_ID:+private} \${KISEKI_CACHE_SHARED:+kept}`;
  const task = `${OWN_MOUNT} sh -c 'echo $SLURMD_NODENAME $(wc -c < /tmp/data/train/large) ${staged}'`;
  const lines = async (): Promise<string[]> => {
    const submit = `sbatch --nodes=2 --comment 'kiseki:/train kiseki-snapshot:kept' <<'END'\n#!/bin/bash\nsrun ${task}\nEND`;
    const { state, output } = await slurm.result(await slurm.submit(submit));
    return [state, ...output.split("\n").sort()];
  };
  const grant = await slurm.ok(`${CONNECTION} kiseki tenant grant acme --ca /run/storage/pki --namespace default --expires 1h --out -`);
  await slurm.ok("cat > /run/kept.json", grant);
  const sharing = ["KISEKI_STAGE_SHARED=yes", `KISEKI_SLURM_GRANT_COMMAND='f() { [ $1 = revoke ] || cat /run/kept.json; }; f'`];
  await configure(...sharing);
  expect(await lines()).toEqual(["COMPLETED", "compute1 3000000 kept", "compute2 3000000 private"]);
  await configure();
  await onSecondNode(`cat > ${CONF}`, settings(sharing));
  expect(await lines()).toEqual(["COMPLETED", "compute1 3000000 private", "compute2 3000000 kept"]);
  await Promise.all([slurm.ok("rm -r /var/cache/kiseki/shared"), onSecondNode("rm -r /var/cache/kiseki/shared")]);
});

test("many-nodes.sbatch runs two tasks on each of two nodes", async () => {
  const command = `sh -c 'echo $SLURMD_NODENAME > $0/task-$SLURM_PROCID'`;
  const job = await slurm.submit(`${CONNECTION} sbatch --nodes=2 --ntasks-per-node=2 ${SCRIPTS}/many-nodes.sbatch ${command}`);
  expect(await slurm.result(job)).toMatchObject(COMPLETED);
  expect(await stored("task-*")).toBe("compute1\ncompute1\ncompute2\ncompute2");
});

test("a job whose Prolog fails is requeued and held", async () => {
  await configure("KISEKI_STAGE_REQUIRED=yes", "KISEKI_DATA_ADDR=node1:9");
  const job = await slurm.submit("sbatch --nodelist=compute1 --comment kiseki:/train --wrap true");
  await slurm.until(`squeue --noheader --jobs=${job} --format='%T %r' | grep -q '^PENDING .*held'`);
  await slurm.until("sinfo --noheader --nodes=compute1 --format=%T | grep -qx drained");
  await slurm.ok(`scancel ${job}; scontrol update NodeName=compute1 State=RESUME`);
  await untilIdle();
});

test("with PrivateData=jobs, grant.sh tells a user who cannot see the job what to do", async () => {
  await configureIssuer(3_600);
  const job = await start("", WAIT);
  const refused = await slurm.root(`setpriv --reuid=nobody --regid=nogroup --clear-groups ${SCRIPTS}/grant.sh compute1 issue ${job}`);
  expect(refused).toMatchObject({ status: 1, stdout: "", stderr: expect.stringContaining("make that user an operator") });
  await proceed(job);
  await slurm.result(job);
});

test("[GRANT-4] running and suspended jobs outlast their first grants, and the Epilog revokes the later ones", async () => {
  await configureIssuer(30);
  await configure(GRANTS);
  const write = (directory: string) => `exec 5> ${directory}/renewed-$SLURM_JOB_ID; echo before >&5; ${WAIT}; echo after >&5`;
  const [mounted, own] = [write("$KISEKI_MOUNTPOINT"), `exec ${OWN_MOUNT} bash -ec '${write("/tmp/data")}'`];
  const jobs = await Promise.all(
    [mounted, own, mounted, own].map((script) => start(script === own ? "" : "--comment kiseki-mount", script)),
  );
  const suspended = jobs.slice(2);
  await slurm.ok(`scontrol suspend ${suspended}`);
  await Promise.all(jobs.map(outlastGrants));
  // Before the resumption, so that a frozen mount's first request comes at once.
  for (const job of jobs) await proceed(job);
  await slurm.ok(`scontrol resume ${suspended}`);
  for (const job of jobs) {
    expect(await slurm.result(job)).toEqual({ ...COMPLETED, output: "" });
    expect(await stored(`renewed-${job}`)).toBe("before\nafter");
    expect((await grantsOf(job)).filter(({ revoked }) => !revoked)).toEqual([]);
  }
});

test("[GRANT-4] a revoked grant is not renewed; neither it nor an expired one fails the Epilog if all data is stored", async () => {
  await configureIssuer(30);
  await configure(GRANTS);
  const script = `echo result > $KISEKI_MOUNTPOINT/ended-$SLURM_JOB_ID; sync $KISEKI_MOUNTPOINT; ${WAIT}`;
  const revoked = await start("--comment 'kiseki-mount kiseki:/train'", script);
  await revoke(revoked);
  await outlastGrants(revoked);
  expect((await slurm.root(`${SCRIPTS}/grant.sh compute1 issue ${revoked}`)).stderr).toContain("was revoked");
  expect(await grantsOf(revoked)).toEqual([]);
  await proceed(revoked);
  expect(await slurm.result(revoked)).toMatchObject(COMPLETED);

  const jobs = [await start("--comment 'kiseki-mount kiseki:/train'", script), await start("--comment kiseki:/train", WAIT)];
  await slurm.ok("rm /etc/kiseki/grants.conf");
  await Promise.all(jobs.map(outlastGrants));
  for (const job of jobs) await proceed(job);
  for (const job of jobs) expect(await slurm.result(job)).toMatchObject(COMPLETED);
  expect(await stored("ended-*")).toBe("result\nresult");
});

test("[GRANT-4] after a revocation the Epilog fails if data is unflushed, wipes the staged data, and stores the rest with a new grant", async () => {
  await configureIssuer(3_600);
  await configure(GRANTS, "KISEKI_SLURM_EPILOG_TIMEOUT=1");
  const script = `exec python3 -c '${WRITER}'`;
  const job = await start("--comment 'kiseki-mount kiseki:/train'", script);
  // The node is down, so that no timer flushes the write before the revocation.
  await slurm.ok(`kill $(< /run/storage.pid); while kill -0 $(< /run/storage.pid); do sleep 0.1; done
    touch ~jobuser/go-${job}; until [ -e ~jobuser/written ]; do sleep 0.1; done
    kiseki tenant revoke acme --ca /run/storage/pki --label jobuser@compute1:job-${job}
    kiseki serve --data-dir /run/storage --listen 127.0.0.1:9100 &>> /run/test/storage.log &
    echo $! > /run/storage.pid`);
  await slurm.until(`kiseki status /var/cache/kiseki/job-${job}.mnt 2>&1 | grep -q revoked`);
  await slurm.ok(`scancel ${job}`);
  await slurm.result(job);
  expect(await firstNodeState()).toBe("drained");
  expect(await slurm.asUser(`kiseki stage --status --cache-dir /var/cache/kiseki/job-${job}`)).toContain("nothing is staged");

  await slurm.ok(`${CONNECTION} kiseki tenant grant acme --ca /run/storage/pki --namespace default --expires 1h --out /tmp/late.json
    install -o jobuser -m 400 /tmp/late.json /run/kiseki-slurm/job-${job}.grant`);
  await configure();
  expect((await slurm.byHand("epilog.sh", Number(job))).status).toBe(0);
  expect(await stored("kept")).toBe("first;second;");
  await slurm.ok("scontrol update NodeName=compute1 State=RESUME");
  await untilIdle();
});
