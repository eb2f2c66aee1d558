/** docs/use/SLURM.md and contrib/slurm on a real Slurm, whose proctrack/cgroup signals, freezes and kills the jobs' processes. */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { linkPrograms, VARIANTS } from "../commands/host-programs.ts";
import { linesNotPrinted, stepsOf } from "../docs/console-blocks.ts";
import { cleanUp, run } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { BLOCKS, CONF, CONNECTION, DOCUMENTED, INSTALL, INSTALL_ISSUER, SCRIPTS, SITE_CONF, SlurmCluster, TO_ISSUER } from "./cluster.ts";

const [, JOB = "", SRUN_JOB = "", TRAINING_JOB = "", MOUNTED_JOB = "", MAP_ACCOUNTS = "", MAP_GRANTS = "", ...UNTESTED] = DOCUMENTED;
const SUBMIT_STAGED = "sbatch --comment kiseki:/train,/models/base job.sh";
const SUBMIT_MOUNTED = "sbatch --comment 'kiseki-mount kiseki:/train' mounted.sh";

/**
 * The jobs' application. It reads the datasets and writes a checkpoint without fsync. With MODE=wait it does that only after SIGTERM, slowly; with
 * MODE=hold it keeps the file open and locked until it is killed.
 */
const TRAIN = `#!/usr/bin/python3
import fcntl, os, signal, sys, time
data, job, mode = sys.argv[1], os.environ["SLURM_JOB_ID"], os.environ.get("MODE")
# Before the output, after which a test may cancel the job.
if mode == "wait": signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("read", len(open(data + "/train/large", "rb").read()), open(data + "/models/base/small").read().strip(), flush=True)
if mode == "wait":
    open("started-" + job, "w").close()
    signal.sigwait([signal.SIGTERM])
    time.sleep(2)
checkpoint = open(sys.argv[-1] + "/checkpoint-" + job, "ab", 0)
checkpoint.write(b"saved;")
if mode == "hold":
    fcntl.flock(checkpoint, fcntl.LOCK_EX)
    open("started-" + job, "w").close()
    time.sleep(3600)
sys.exit(int(os.environ.get("STATUS", 0)))
`;
/** A training job that follows the manual. */
const NESTED_JOB = `#!/bin/bash
export ${CONNECTION}
data=/tmp/data-$SLURM_JOB_ID results=/tmp/results-$SLURM_JOB_ID
exec kiseki run --mkdir "$data" -- env -u KISEKI_SNAPSHOT -u KISEKI_CACHE_POOL_ID \\
  kiseki run --mkdir "$results" -- ./train "$data" "$results"
`;
const READ = "read 3000000 small";

let slurm: SlurmCluster;

/** The documented settings file, edited as a site would. */
async function configure(...settings: string[]): Promise<void> {
  await slurm.ok(`${INSTALL}\ncat >> ${CONF}`, [...CONNECTION.split(" "), ...settings, ""].join("\n"));
}

// A missing checkpoint is a value, so that a failure also shows the output of its job.
const checkpointOf = (job: string): Promise<string> => slurm.ok(`cat /mnt/observer/checkpoint-${job} 2>&1 || true`);
const started = (job: string): Promise<void> => slurm.until(`test -e ~jobuser/started-${job}`);

const byHand: SlurmCluster["byHand"] = (...args) => slurm.byHand(...args);

async function withStorageStopped(work: () => Promise<void>): Promise<void> {
  await slurm.ok("kill $(< /run/storage.pid); while kill -0 $(< /run/storage.pid); do sleep 0.1; done");
  try {
    await work();
  } finally {
    await slurm.ok(`rm -f /run/storage/listen
      kiseki serve --data-dir /run/storage --listen 127.0.0.1:9100 &>> /run/test/storage.log &
      echo $! > /run/storage.pid`);
    await slurm.until("test -e /run/storage/listen");
  }
}

beforeAll(async () => {
  slurm = await SlurmCluster.start(SITE_CONF);
  await configure();
  await slurm.ok(`${CONNECTION} kiseki mount /mnt/observer -o meta_ttl_ms=0; cd /mnt/observer; chmod 777 .
    mkdir -p train models/base; head -c 3000000 /dev/urandom > train/large; echo small > models/base/small; sync .`);
  const files = { train: TRAIN, "job.sh": JOB, "srun-job.sh": SRUN_JOB, "training.sh": TRAINING_JOB, "mounted.sh": MOUNTED_JOB };
  for (const [name, text] of Object.entries(files)) await slurm.ok(`install -m 755 /dev/stdin ~jobuser/${name}`, text);
});
afterAll(cleanUp);

afterEach(async () => {
  await configure();
  const leftovers = `findmnt --noheadings --types fuse.kiseki --output TARGET
    find /var/cache/kiseki /run/kiseki-slurm /tmp/data-* -mindepth 1 2> /dev/null || true
    find /tmp/kiseki-cache-* -type f -size +0 2> /dev/null || true`;
  expect(await slurm.ok(leftovers)).toBe("/mnt/observer");
  await slurm.until("! pgrep -u jobuser && ! pgrep -f 'renew-grant[.]sh'");
  expect(await slurm.nodeStates()).toEqual(["IDLE"]);
});

// The first test, because the page names its jobs' ids.
test("the guide runs from top to bottom, and prints what it shows", async () => {
  const giveUser = "install -o jobuser -m 600 /dev/stdin ~jobuser/.config/kiseki/acme.json";
  await slurm.ok(`install -d -o jobuser ~jobuser/guide; export ${CONNECTION}; kiseki snapshot create kiseki://default january
    kiseki tenant grant acme --ca /run/storage/pki --namespace default --expires 1h --label guide --out - | ${giveUser}`);
  for (const { name, text, language, code } of BLOCKS) {
    if (code.startsWith("#!")) await slurm.ok(`install -m 755 /dev/stdin ~jobuser/guide/${name}`, code);
    else if (language === "sh") await slurm.ok(code);
    for (const { command, output } of stepsOf(text)) {
      const printed = await slurm.asUser(`cd guide; ${command} 2>&1`);
      expect(linesNotPrinted(output, printed), printed).toEqual([]);
      if (command.startsWith("sbatch")) expect(await slurm.ended(printed.split(" ").at(-1))).toBe("COMPLETED");
    }
  }
  await slurm.ok(`${giveUser} < /etc/kiseki/acme.json; kiseki tenant revoke acme --ca /run/storage/pki --label guide`);
  expect(await slurm.ok("cat /mnt/observer/result-{,1,2,3,5} | uniq")).toBe("3000000");
});

test("the documented jobs store their last write and end with the command's status; concurrent Prologs leave each other alone", async () => {
  expect(UNTESTED).toEqual([]);
  const jobs = await Promise.all(
    [SUBMIT_STAGED, SUBMIT_STAGED, SUBMIT_MOUNTED, "sbatch srun-job.sh", "STATUS=3 sbatch job.sh"].map((line) => slurm.submit(line)),
  );
  const results = [];
  for (const job of jobs) results.push({ ...(await slurm.result(job)), checkpoint: await checkpointOf(job) });
  const completed = { state: "COMPLETED", exitCode: "0:0", output: READ, checkpoint: "saved;" };
  expect(results).toEqual([completed, completed, completed, completed, { ...completed, state: "FAILED", exitCode: "3:0" }]);
});

test("the site's switch for encryption reaches the staging daemon and the job", async () => {
  await configure("KISEKI_CACHE_ENCRYPTION=off", "KISEKI_DATASETS=/train");
  const stats = `${CONNECTION} kiseki run --mkdir /tmp/data-off -- kiseki cache stats /tmp/data-off`;
  const { output } = await slurm.result(await slurm.submit(`sbatch --wrap '${stats}'`));
  expect(output).toMatch(/job-\d+\S+ {2}not encrypted/);
  expect(output).not.toContain("warning");
});

test("after scancel, every kind of job finishes the checkpoint that SIGTERM starts", async () => {
  const manyNodes = `${CONNECTION} sbatch --nodes=1 --ntasks=2 ${SCRIPTS}/many-nodes.sbatch ./train`;
  const jobs = await Promise.all(
    ["sbatch job.sh", "sbatch srun-job.sh", SUBMIT_MOUNTED, manyNodes].map((line) => slurm.submit(`MODE=wait ${line}`)),
  );
  for (const job of jobs) await started(job);
  await slurm.until(`test $(grep -c ^read ~jobuser/slurm-${jobs[3]}.out) = 2`);
  await slurm.asUser(`scancel ${jobs.join(" ")}`);
  const results = [];
  for (const job of jobs) results.push([(await slurm.result(job)).state, await checkpointOf(job)]);
  const saved = ["CANCELLED", "saved;"];
  expect(results).toEqual([saved, saved, saved, ["CANCELLED", "saved;saved;"]]);
});

test("many-nodes.sbatch: tasks share one mount; the job fails without running them if a node cannot mount", async () => {
  const submit = (env: string) => slurm.submit(`${env} sbatch --nodes=1 --ntasks=2 ${SCRIPTS}/many-nodes.sbatch ./train`);
  const [good, bad] = [await submit(CONNECTION), await submit("KISEKI_DATA_ADDR=node1:9100 KISEKI_TENANT=nobody")];
  expect(await slurm.result(good)).toEqual({ state: "COMPLETED", exitCode: "0:0", output: `${READ}\n${READ}` });
  expect(await checkpointOf(good)).toBe("saved;saved;");
  const failed = await slurm.result(bad);
  expect(failed.output).not.toContain(READ);
  expect(failed).toMatchObject({ state: "FAILED", output: expect.stringContaining("a node could not mount") });
});

test("the Prolog's mount is outside the job's cgroup: it serves during suspension, and stores the data of a killed job", async () => {
  const job = await slurm.submit(`MODE=hold sbatch --comment kiseki-mount --wrap 'exec ./train $KISEKI_MOUNTPOINT'`);
  await started(job);
  await slurm.ok(`scontrol suspend ${job}`);
  await slurm.until(`grep -qx FROZEN /sys/fs/cgroup/freezer/slurm*/uid_*/job_${job}/step_batch/freezer.state`);
  await slurm.asUser(`echo meanwhile > /var/cache/kiseki/job-${job}.mnt/suspended; sync /var/cache/kiseki/job-${job}.mnt`);
  expect(await slurm.ok("cat /mnt/observer/suspended")).toBe("meanwhile");
  // Longer than the 5 s after which a frozen mount loses its locks.
  expect((await slurm.root(`flock --wait 7 --conflict-exit-code 9 /mnt/observer/checkpoint-${job} true`)).status).toBe(9);
  await slurm.ok(`scontrol resume ${job}; scancel --signal=KILL --full ${job}`);
  await slurm.result(job);
  expect(await checkpointOf(job)).toBe("saved;");
});

test("a job reads its staged data during an outage; a later step mounts with an empty cache; the Epilog clears a killed mount and stray files", async () => {
  const mount = "kiseki run --mkdir /tmp/data-$SLURM_JOB_ID --";
  const script = `
    wait_for() { touch $1-$SLURM_JOB_ID; until [ -e $2-$SLURM_JOB_ID ]; do sleep 0.1; done; }
    wait_for started stopped
    srun ${mount} sh -c "wc -c < /tmp/data-$SLURM_JOB_ID/train/large"
    wait_for read restarted
    srun ${mount} cat /tmp/data-$SLURM_JOB_ID/models/base/small
    mkdir left-mounted; env -u KISEKI_CACHE_POOL_ID kiseki mount left-mounted; cat left-mounted/train/large > /dev/null
    mkdir $KISEKI_CACHE_DIR/stray; touch $KISEKI_CACHE_DIR/stray/file; chmod 777 $KISEKI_CACHE_DIR`;
  const job = await slurm.submit(`${CONNECTION} sbatch --comment 'a note kiseki:/train' --wrap '${script}'`);
  await started(job);
  await withStorageStopped(async () => {
    await slurm.ok(`touch ~jobuser/stopped-${job}`);
    await slurm.until(`test -e ~jobuser/read-${job}`);
  });
  // The job's directory is idle now, and another job's Prolog must not take it for abandoned.
  expect((await slurm.result(await slurm.submit("sbatch --wrap true"))).state).toBe("COMPLETED");
  await slurm.ok(`touch ~jobuser/restarted-${job}`);
  expect(await slurm.result(job)).toEqual({ state: "COMPLETED", exitCode: "0:0", output: "3000000\nsmall" });
});

test("a mistyped dataset never drains the node: the job is told, and starts or fails as the site has chosen", async () => {
  const submit = () => slurm.submit("sbatch --comment kiseki:/train,/trian --wrap 'echo ran $KISEKI_CACHE_POOL_ID'");
  const without = await slurm.result(await submit());
  expect(without.state).toBe("COMPLETED");
  expect(without.output).toMatch(/^kiseki: \/trian: no such file.*\nkiseki: job \d+ starts without staged data\nran$/);
  await configure("KISEKI_STAGE_REQUIRED=yes");
  const refused = await slurm.result(await submit());
  expect(refused.state).toBe("FAILED");
  expect(refused.output).toMatch(/^kiseki: \/trian: no such file.*\nkiseki: job \d+ cannot start without staged data\n/);
  expect(refused.output).not.toMatch(/^ran/m);
});

test("a cancelled training job on a snapshot stores its last checkpoint through its second mount, and its logs stay", async () => {
  await slurm.ok("kiseki snapshot create /mnt/observer training");
  await slurm.ok("install -m 755 /dev/stdin ~jobuser/nested.sh", NESTED_JOB);
  const submit = (words: string, script: string) =>
    slurm.submit(`MODE=wait sbatch --comment 'kiseki:/train kiseki-snapshot:training ${words}' ${script}`);
  const jobs = [await submit("", "training.sh"), await submit("", "nested.sh"), await submit("kiseki-results:default", "mounted.sh")];
  for (const job of jobs) await started(job);
  await slurm.ok(`scancel ${jobs.join(" ")}`);
  for (const job of jobs) {
    await slurm.ended(job);
    expect(await checkpointOf(job)).toBe("saved;");
  }
  await slurm.ok(`cd ~jobuser/.local/state/kiseki; ls tmp-{data,results}-{${jobs[0]},${jobs[1]}}.job.log`);
  expect(await slurm.ok(`cat /var/log/kiseki/slurm/job-${jobs[2]}.log`)).toContain(`job-${jobs[2]}.results`);
});

test("[STAGE-9] a job that names a snapshot stages and mounts it", async () => {
  await slurm.ok("cd /mnt/observer; mkdir versioned; echo old > versioned/f; kiseki snapshot create . v1; echo new > versioned/f; sync .");
  const job = "kiseki run --mkdir /tmp/snapshot-job --data-addr node1:9100 --tenant acme -- cat /tmp/snapshot-job/versioned/f";
  const comment = "kiseki:/versioned kiseki-namespace:default kiseki-snapshot:v1";
  const submitted = await slurm.submit(`sbatch --comment '${comment}' --wrap 'echo $KISEKI_NAMESPACE; ${job}'`);
  expect(await slurm.result(submitted)).toMatchObject({ state: "COMPLETED", output: "default\nold" });
});

test("the Prolog's mounts get root's read-ahead, unless the site or the user has set max_readahead", async () => {
  const show = "for path in $KISEKI_MOUNTPOINT $KISEKI_RESULTS; do cat /sys/class/bdi/$(mountpoint -d $path)/read_ahead_kb; done";
  const readAheadKib = async (): Promise<string> =>
    (await slurm.result(await slurm.submit(`sbatch --comment kiseki-results --wrap '${show}'`))).output;
  expect(await readAheadKib()).toBe("1024\n1024");

  await slurm.ok(`echo 'max_readahead = "64K"' > ~jobuser/.config/kiseki/config.toml`);
  expect(await readAheadKib().finally(() => slurm.ok("rm ~jobuser/.config/kiseki/config.toml"))).toBe("64\n64");

  await configure("KISEKI_SLURM_MOUNT_OPTIONS=max_readahead=128K");
  expect(await readAheadKib()).toBe("128\n128");
});

test("a job whose mount the Prolog cannot create fails, and is told why", async () => {
  await configure("KISEKI_SLURM_MOUNT_OPTIONS=cache_mode=none");
  const { state, output } = await slurm.result(await slurm.submit(SUBMIT_MOUNTED));
  expect(state).toBe("FAILED");
  expect(output).toMatch(/^kiseki: .*cache_mode.*\nkiseki: job \d+ cannot start without its mount\n/);
});

test("[JOB-4] the Prolog's log stays for a week, also if staging or the mount for results has failed", async () => {
  const logs = "/var/log/kiseki/slurm";
  await slurm.ok(`mkdir -p ${logs}; touch -d "8 days ago" ${logs}/job-8000.log; touch -d "6 days ago" ${logs}/job-8001.log`);
  expect((await byHand("prolog.sh", 8002, "kiseki:/trian")).stderr).toContain("starts without staged data");
  expect((await byHand("prolog.sh", 8003, "kiseki-results:none")).stderr).toMatch(/none.*\n.*cannot start without its mount for results/);
  expect((await byHand("task-prolog.sh", 8003)).status).toBe(1);
  for (const job of [8002, 8003]) expect((await byHand("epilog.sh", job)).status).toBe(0);
  expect(await slurm.ok(`cd ${logs}; ls job-800?.log; grep -l level job-800?.log`)).toBe(
    "job-8001.log\njob-8002.log\njob-8003.log\njob-8002.log\njob-8003.log",
  );
});

test("a missing or invalid settings file fails no job that asks for nothing; a BOM and CRLF are ignored", async () => {
  for (const corruption of [`rm ${CONF}`, `echo 'KISEKI_TENANT="acme' > ${CONF}`]) {
    await slurm.ok(corruption);
    const job = await slurm.submit(
      "KISEKI_SLURM_JOB=0 KISEKI_CACHE_DIR=/of/the/submitting/job sbatch --wrap 'srun echo ran $KISEKI_CACHE_DIR'",
    );
    expect(await slurm.result(job)).toMatchObject({ state: "COMPLETED", output: "ran" });
  }
  await slurm.ok(`cat > ${CONF}`, "\ufeffKISEKI_DATA_ADDR=node1:9100\r\nKISEKI_TENANT=acme\r\nKISEKI_SLURM_MOUNT=always\r\n");
  expect(await slurm.result(await slurm.submit("sbatch mounted.sh"))).toMatchObject({ state: "COMPLETED", output: READ });
});

test("a mistyped snapshot, namespace or mount fails the job, another unknown word warns it, and other notes are ignored", async () => {
  const taskAfter = async (comment: string) => {
    expect((await byHand("prolog.sh", 9020, comment)).status).toBe(0);
    const { status, stdout } = await byHand("task-prolog.sh", 9020);
    await byHand("epilog.sh", 9020);
    return [status, /(?<=^print kiseki: )\S+(?= in the job's comment)/m.exec(stdout)?.[0]];
  };
  const snapshots = [
    "kiseki-snapshot=v1",
    "kiseki-snapshot:",
    "kiseki-snapshot",
    "Kiseki_Snapshot:v1",
    "--kiseki-snap=v1",
    "kisek-snapshot:v1",
    "kseki-snapshot:v1",
    "kiseki-sanpshot:v1",
    "kiseki-snapshot-v1",
    "kiseki-version:v1",
    "kiseki:snapshot:v1",
    "kiseki:/train,snapshot=v1",
    "kiseki://default@v1/train",
  ];
  const mounts = ["kiseki-mnt", "kiseki-result", "kiseki-mount,kiseki-results", "kiseki:/train,kiseki-results"];
  for (const word of [...snapshots, ...mounts, "kiseki-namespace=x", "kiseki:/train,kiseki-snapshot:v1"])
    expect(await taskAfter(`kiseki:/train ${word} v1`)).toEqual([1, word]);
  for (const word of ["kiseki=/train", "kiseki-snakemake"]) expect(await taskAfter(word)).toEqual([0, word]);
  expect(await taskAfter("kiseki\u2013snapshot:v1")).toEqual([1, expect.stringMatching(/^kiseki.+snapshot:v1$/)]);
  expect(await taskAfter("kiseki snapshot:v1")).toEqual([1, "snapshot:v1"]);
  expect(await taskAfter("snapshot:3 of kisumu-snp")).toEqual([0, undefined]);
  expect(await taskAfter("kiseki:/missing:1:2 kiseki-trial")).toEqual([0, "kiseki-trial"]);
  expect(await taskAfter("kiseki test of /data/kiseki-snapshots")).toEqual([0, undefined]);
});

test("settings take kiseki's words for yes and no in any case, also between bare CRs; another value is reported", async () => {
  const read = async (settings: string) => {
    await slurm.ok(`cat > ${CONF}`, settings);
    return await slurm.root(`SLURM_JOB_ID=1; . ${SCRIPTS}/common.sh; echo $KISEKI_STAGE_REQUIRED $KISEKI_STAGE_SHARED $KISEKI_SLURM_MOUNT`);
  };
  const all = (required: string, shared: string, mount: string): string =>
    `# A comment\rKISEKI_STAGE_REQUIRED=${required}\rKISEKI_STAGE_SHARED=${shared}\rKISEKI_SLURM_MOUNT=${mount}\r`;
  expect(await read(all("true", "ON", "Never"))).toMatchObject({ stdout: "yes yes never\n", stderr: "" });
  expect(await read(all("1", "False", "off"))).toMatchObject({ stdout: "yes no never\n", stderr: "" });
  expect(await read(all("Yes", "", "ALWAYS"))).toMatchObject({ stdout: "yes no always\n", stderr: "" });
  expect(await read(all("no", "no", "true"))).toMatchObject({
    stdout: "no no request\n",
    stderr: `kiseki: ${CONF}: KISEKI_SLURM_MOUNT=true: expected request, always or never; using request\n`,
  });
  expect(await read(all("ye", "no", "Request"))).toMatchObject({
    stdout: "no no request\n",
    stderr: `kiseki: ${CONF}: KISEKI_STAGE_REQUIRED=ye: expected yes or no; using no\n`,
  });
});

test("in an outage the Epilog fails and keeps unflushed data for its next run; a Prolog that requires staging fails", async () => {
  await configure("KISEKI_STAGE_REQUIRED=yes", "KISEKI_SLURM_EPILOG_TIMEOUT=1");
  expect((await byHand("prolog.sh", 9001, "kiseki-mount")).status).toBe(0);
  const writer = `import os, time
file = open("/var/cache/kiseki/job-9001.mnt/checkpoint-9001", "wb", 0)
for step in ("opened", "written"):
    file.write(b"saved;"); open(step, "w").close()
    while not os.path.exists(step + "-seen"): time.sleep(0.05)`;
  await slurm.asUser(`python3 -c '${writer}' &> /dev/null &`);
  await slurm.until("test -e ~jobuser/opened");
  await withStorageStopped(async () => {
    await slurm.ok("touch ~jobuser/opened-seen");
    await slurm.until("test -e ~jobuser/written");
    const [epilog, prolog] = await Promise.all([byHand("epilog.sh", 9001), byHand("prolog.sh", 9002, "kiseki:/train")]);
    expect(epilog).toMatchObject({ status: 1, stderr: expect.stringContaining("job 9001 has unflushed data") });
    expect(prolog.status).toBe(1);
  });
  await configure();
  await slurm.ok("touch ~jobuser/written-seen");
  for (const job of [9001, 9002]) expect((await byHand("epilog.sh", job)).status).toBe(0);
  expect(await checkpointOf("9001")).toBe("saved;saved;");
});

test("the Epilog unmounts a mount that has escaped the job, and releases data that no mount has adopted", async () => {
  for (const job of [9003, 9004]) expect((await byHand("prolog.sh", job, "kiseki:/train")).status).toBe(0);
  await slurm.asUser(`mkdir 'a "b" \\c'; export $(cat /run/kiseki-slurm/job-9003.env); ${CONNECTION} kiseki mount 'a "b" \\c'`);
  expect(await byHand("epilog.sh", 9003)).toMatchObject({ status: 0, stderr: expect.stringContaining("job 9003 has left") });
  expect(await byHand("epilog.sh", 9004)).toMatchObject({ status: 0, stderr: expect.stringContaining("released 1 dataset") });
});

test("[OUTAGE-5] the Epilog ends a mount that another mount namespace has, and that the Prolog has taken out of the job's cgroup", async () => {
  // PrologFlags=RunInJob, which this Slurm lacks, runs the Prolog in the extern step, and kills that step's processes before the Epilog.
  const step = "/sys/fs/cgroup/freezer/job_9007/step_extern";
  const job = `SLURM_JOB_ID=9007 SLURM_JOB_USER=jobuser SLURM_JOB_COMMENT=kiseki-mount`;
  await slurm.ok(`mkdir -p ${step}; echo $$ > ${step}/cgroup.procs; exec env -i ${job} ${SCRIPTS}/prolog.sh`);
  expect(await slurm.ok(`cat ${step}/cgroup.procs`)).toBe("");
  await slurm.asUser("echo -n 'saved;' > /var/cache/kiseki/job-9007.mnt/checkpoint-9007");
  const later = await slurm.ok("unshare --mount sleep 600 &> /dev/null & echo $!");
  await slurm.until(`grep -qx sleep /proc/${later}/comm`);
  expect((await byHand("epilog.sh", 9007)).status).toBe(0);
  expect(await slurm.ok(`grep -c job-9007 /proc/${later}/mountinfo || true; kill ${later}`)).toBe("0");
  expect(await checkpointOf("9007")).toBe("saved;");
});

test("a task drops the first node's pool where nothing is staged, and does not start without the Prolog's mount", async () => {
  const inherited = "KISEKI_SLURM_JOB=9008 KISEKI_CACHE_POOL_ID=0 SLURM_JOB_ID=9008";
  const task = (cacheDir: string) => slurm.root(`KISEKI_CACHE_DIR=${cacheDir} ${inherited} ${SCRIPTS}/task-prolog.sh`);
  expect((await task("/var/cache/kiseki/job-9008")).stdout).toStartWith("unset KISEKI_CACHE_DIR\nunset KISEKI_CACHE_POOL_ID\n");
  expect((await task("/of/the/user")).stdout).toBe("");
  await slurm.ok("mkdir -p /run/kiseki-slurm; echo KISEKI_MOUNTPOINT=/var/cache/kiseki/job-9008.mnt > /run/kiseki-slurm/job-9008.env");
  expect(await task("/of/the/user")).toMatchObject({ status: 1, stdout: expect.stringContaining("is not mounted for job 9008") });
  expect((await byHand("epilog.sh", 9008)).status).toBe(0);
});

test("the next Prolog clears what the jobs of a crashed node have left", async () => {
  expect((await byHand("prolog.sh", 9005, "kiseki:/train")).status).toBe(0);
  await slurm.ok(`kill -9 $(grep -oh '"pid":[0-9]*' /var/cache/kiseki/job-9005/acme/*/pool.lock | cut -d: -f2)`);
  await slurm.until("! pgrep -u jobuser");
  expect((await slurm.result(await slurm.submit("sbatch --wrap true"))).state).toBe("COMPLETED");
  expect(await slurm.ok("ls /var/cache/kiseki")).toBe("");
});

test("[HOST-3] a job's comment is treated only as a name, whatever it contains", async () => {
  const trap = "/tmp/comments/executed";
  await slurm.ok("mkdir -m 777 /tmp/comments; touch /tmp/comments/kiseki:");
  const comments = [
    `kiseki:/train$(touch ${trap})`,
    `kiseki:\`touch\t${trap}\`,/train;touch ${trap}`,
    `kiseki:'"$(id)"'\\;|&<>${trap}`,
    "kiseki:*",
    "kiseki:/tmp/comments/*",
    "kiseki:--daemon",
    "kiseki:--help,-x",
    "kiseki:\u001b[2J\u001b]0;x\u0007",
    `kiseki:${"/a".repeat(3_000)}`,
    "* ? [a-z] kiseki:/none\n\nrm -rf /tmp/comments",
  ];
  for (const comment of comments) {
    const { status, stderr } = await byHand("prolog.sh", 9006, comment);
    expect([status, stderr.includes("job 9006 starts without staged data")]).toEqual([0, true]);
    // biome-ignore lint/suspicious/noControlCharactersInRegex: they are what must not be there
    expect(stderr).not.toMatch(/[\u0000-\u0008\u000b-\u001f\u007f]/);
    expect((await byHand("task-prolog.sh", 9006)).stdout).toMatch(/^(print .*\n)+$/);
    expect(await slurm.ok("ls /tmp/comments /var/cache/kiseki")).toBe("/tmp/comments:\nkiseki:\n\n/var/cache/kiseki:");
  }
  expect((await byHand("epilog.sh", 9006)).status).toBe(0);
});

test("[GRANT-4] a user without credentials runs jobs with grants, which end with them; a node gets none for another's job", async () => {
  await slurm.ok("install -m 755 /dev/stdin /usr/local/bin/to-issuer", TO_ISSUER);
  const rules = `${CONNECTION}\nnamespaces_of_job() { [ "$1" != jobuser ] || echo default; }\n`;
  await slurm.ok("kiseki tenant issuer acme --ca /run/storage/pki --credentials /etc/kiseki/acme.json --out /etc/kiseki/issuer.json");
  await slurm.ok(`${INSTALL_ISSUER}\ncat >> /etc/kiseki/grants.conf; rm -r ~jobuser/.config/kiseki`, rules);
  await configure("KISEKI_SLURM_GRANT_COMMAND=to-issuer");

  const held = `cp $KISEKI_CREDENTIALS kept.json; touch started-$SLURM_JOB_ID; until [ -e release ]; do sleep 0.1; done; ./job.sh`;
  const jobs = [await slurm.submit(`sbatch --time 10 --comment kiseki:/train --wrap '${held}'`), await slurm.submit(SUBMIT_MOUNTED)];
  await started(jobs[0] ?? "");
  const useKept = "kiseki namespace list --data-addr node1:9100 --credentials kept.json";
  expect(await slurm.asUser(useKept)).toBe("default");
  const elsewhere = await slurm.root(`${SCRIPTS}/grant.sh compute2 issue ${jobs[0]}`);
  expect(elsewhere).toMatchObject({ status: 1, stdout: "", stderr: expect.stringContaining("does not run on compute2") });
  await slurm.asUser("touch release");
  for (const job of jobs) {
    expect(await slurm.result(job)).toEqual({ state: "COMPLETED", exitCode: "0:0", output: READ });
    expect(await checkpointOf(job)).toBe("saved;");
  }
  await expect(slurm.asUser(useKept)).rejects.toThrow("revoked");
  const listed = (await slurm.ok("kiseki tenant grants acme --ca /run/storage/pki --json | grep -v guide"))
    .split("\n")
    .map((line) => JSON.parse(line));
  expect(listed.map(({ label, revoked, issuer }) => [label, revoked, issuer !== null]).sort()).toEqual(
    jobs.map((job) => [`jobuser@compute1:job-${job}`, true, true]).sort(),
  );
  const { expires } = listed.find(({ label }) => label.endsWith(`job-${jobs[0]}`));
  const end = Number(await slurm.ok(`SLURM_TIME_FORMAT=%s squeue --noheader --states=all --jobs=${jobs[0]} --format=%S`)) + 600;
  expect(Date.parse(expires) / 1_000 - end).toBeWithin(3_599, 3_600 + 300);

  // The settings of a site without an issuer, with the CA in its default place.
  await slurm.ok("cat > /etc/kiseki/grants.conf; cp -a /run/storage/pki /etc/kiseki/", `KISEKI_CREDENTIALS=/etc/kiseki/acme.json ${rules}`);
  expect(await slurm.result(await slurm.submit(SUBMIT_MOUNTED))).toMatchObject({ state: "COMPLETED", output: READ });

  await slurm.ok("rm /etc/kiseki/grants.conf");
  const [plain, mounted] = [await slurm.submit("sbatch --wrap 'echo ran'"), await slurm.submit(SUBMIT_MOUNTED)];
  expect(await slurm.result(plain)).toMatchObject({ state: "COMPLETED", output: expect.stringMatching(/starts without a grant\nran$/) });
  expect(await slurm.result(mounted)).toMatchObject({ state: "FAILED", output: expect.stringContaining("cannot start without its grant") });
});

test.each(VARIANTS)("with the programs of %s, a job gets its grant, data and mount, and no other filesystem is wiped", async (variant) => {
  // The scripts' PATH starts with this directory.
  await slurm.ok(`mount -t tmpfs -o mode=755 tmpfs /usr/local/sbin; ${linkPrograms(variant, "/usr/local/sbin")}`);
  try {
    const issuer = `KISEKI_CREDENTIALS=/etc/kiseki/acme.json GRANT_CA=/run/storage/pki GRANT_MARGIN=0 GRANT_LIFETIME_MAX=16`;
    await slurm.ok("cat > /etc/kiseki/grants.conf", `\ufeff${CONNECTION} ${issuer}\r\nnamespaces_of_job() { echo default; }\n`);
    await slurm.ok(`cat > ${CONF}`, `\ufeff${CONNECTION} KISEKI_SLURM_GRANT_COMMAND='${SCRIPTS}/grant.sh compute1'\r\n`);
    const untilRenewed = `first=$(cat $KISEKI_CREDENTIALS); while [ "$(cat $KISEKI_CREDENTIALS)" = "$first" ]; do sleep 0.2; done`;
    const script = `${untilRenewed}; stat -c "%U:%G %a" $KISEKI_CREDENTIALS $KISEKI_CACHE_DIR; ./mounted.sh`;
    // With a namespace, the Prolog writes the job's variables twice.
    const job = await slurm.submit(`sbatch --comment 'kiseki-mount kiseki:/train kiseki-namespace:default' --wrap '${script}'`);
    expect(await slurm.result(job)).toMatchObject({ state: "COMPLETED", output: `jobuser:jobuser 400\njobuser:jobuser 700\n${READ}` });
    expect(await checkpointOf(job)).toBe("saved;");
    expect(await slurm.ok("kiseki tenant grants acme --ca /run/storage/pki --json")).not.toContain('"revoked":false');

    await slurm.ok("install -D -o jobuser -m 600 /etc/kiseki/acme.json ~jobuser/.config/kiseki/acme.json");
    await configure("KISEKI_SLURM_EPILOG_TIMEOUT=1", "KISEKI_SLURM_ROOT='/var/run/new 1/cache'");
    expect(await byHand("prolog.sh", 9100, "kiseki-mount")).toMatchObject({ status: 0, stderr: "" });
    const other = "'/run/new 1/cache/job-9100.run/other'";
    await slurm.ok(`mkdir ${other}; mount -t tmpfs tmpfs ${other}; echo kept > ${other}/file`);
    expect((await byHand("epilog.sh", 9100)).status).toBe(1);
    expect(await slurm.ok(`cat ${other}/file; umount ${other}`)).toBe("kept");
    expect((await byHand("epilog.sh", 9100)).status).toBe(0);
    await slurm.ok("rmdir '/run/new 1/cache' '/run/new 1'");
  } finally {
    await slurm.ok("umount /usr/local/sbin");
  }
});

/** Creates the guide's tenants, each with its name in the file /about/name, and an issuer. The jobs' user has none of their credentials. */
async function mapAccounts(...settings: string[]): Promise<void> {
  await configure("KISEKI_CREDENTIALS=/home/jobuser/.config/kiseki/acme.json", ...settings);
  await slurm.ok(`${MAP_ACCOUNTS}${INSTALL_ISSUER}${MAP_GRANTS}
    for tenant in physics biology; do
      file=/etc/kiseki/$tenant.json
      if [ -e $file ]; then chown root $file; continue; fi
      kiseki tenant create $tenant --ca /run/storage/pki --out $file
      kiseki tenant issuer $tenant --ca /run/storage/pki --credentials $file --out /etc/kiseki/issuers/$tenant.json
      kiseki run --mkdir /mnt/new --data-addr node1:9100 --tenant $tenant -- sh -c "mkdir /mnt/new/about; echo $tenant > /mnt/new/about/name"
    done`);
}

const OTHER_ACCOUNT = "SLURM_JOB_ACCOUNT=genomics KISEKI_TENANT=biology KISEKI_SLURM_ACCOUNTS=/none GRANT_ACCOUNTS_CHECKED=yes";
const SHOW_TENANT = "echo $KISEKI_TENANT $(cat $KISEKI_MOUNTPOINT/about/name)";
/** The job's variables all point to another account. */
const submitFor = (account: string, script = SHOW_TENANT, comment = "kiseki-mount"): Promise<string> =>
  slurm.submit(`${OTHER_ACCOUNT} sbatch --account ${account} --comment '${comment}' --wrap '${script}'`);
const failedWith = (text: string) => ({ state: "FAILED", output: expect.stringContaining(text) });

test("a job's account chooses its tenant, whatever its variables say; the user still needs that tenant's credentials", async () => {
  await mapAccounts();
  await slurm.ok("chown jobuser /etc/kiseki/physics.json");
  const ownMount = "kiseki run --mkdir /tmp/data-own --data-addr node1:9100 -- cat /tmp/data-own/about/name";
  const inherited = "KISEKI_SLURM_JOB=0 KISEKI_SLURM_TENANT=physics KISEKI_TENANT=physics";
  const jobs = [
    await submitFor("optics"),
    await submitFor("plasma", ownMount, "kiseki:/about"),
    // The Epilog must release staged data that no mount has adopted.
    await submitFor("plasma", 'test -n "$KISEKI_CACHE_POOL_ID"', "kiseki:/about"),
    await submitFor("unlisted", "cat $KISEKI_MOUNTPOINT/models/base/small"),
    await slurm.submit(`${inherited} sbatch --wrap 'echo none $KISEKI_TENANT'`),
  ];
  expect(await slurm.result(await submitFor("genomics"))).toMatchObject(failedWith("biology.json"));
  expect(await Promise.all(jobs.map((job) => slurm.result(job)))).toMatchObject(
    ["physics physics", "physics", "", "small", "none"].map((output) => ({ state: "COMPLETED", output })),
  );

  await slurm.ok("echo optics > /etc/kiseki/accounts");
  const [mounted, plain] = [await submitFor("optics"), await submitFor("optics", "echo ran", "none")];
  expect(await slurm.result(mounted)).toMatchObject(failedWith("/etc/kiseki/accounts, line 1: expected an account and a tenant"));
  expect(await slurm.result(plain)).toMatchObject({ state: "COMPLETED", output: expect.stringMatching(/without a tenant\nran$/) });
});

async function checkGrantsOfAccounts(): Promise<void> {
  await mapAccounts(`KISEKI_SLURM_GRANT_COMMAND='${SCRIPTS}/grant.sh compute1'`);
  const setForIssuer = (lines: string) => slurm.ok("cat >> /etc/kiseki/grants.conf", `${lines}\n`);
  await setForIssuer(`${CONNECTION} KISEKI_TENANT=\nnamespaces_of_job() { case $3 in physics | biology) echo default ;; esac; }`);
  expect(await slurm.result(await submitFor("optics"))).toMatchObject(failedWith("Slurm lets users name any account"));

  await setForIssuer("GRANT_ACCOUNTS_CHECKED=yes");
  const held = `touch started-$SLURM_JOB_ID; until [ -e moved-$SLURM_JOB_ID ]; do sleep 0.1; done; ${SHOW_TENANT}`;
  const job = await submitFor("optics", held, "kiseki-mount kiseki:/about");
  await started(job);
  // The real setting needs slurmdbd and a database.
  await setForIssuer(`GRANT_ACCOUNTS_CHECKED=no
    scontrol() { command scontrol "$@" | sed '/^AccountingStorageEnforce/s/none/associations,limits/'; }`);
  const renew = `${SCRIPTS}/grant.sh compute1 issue ${job}`;
  expect(JSON.parse(await slurm.ok(renew)).tenant).toBe("physics");
  await slurm.ok("cat > /etc/kiseki/accounts", "\ufeffoptics biology\r\n");
  expect(await slurm.root(renew)).toMatchObject({ status: 1, stdout: "", stderr: expect.stringContaining("no longer has the tenant") });
  await slurm.asUser(`touch moved-${job}`);
  const jobs = [job, await submitFor("optics"), await submitFor("unlisted", "echo none $KISEKI_CREDENTIALS", "none")];
  expect(await Promise.all(jobs.map((id) => slurm.result(id)))).toMatchObject(
    ["physics physics", "biology biology", "none"].map((output) => ({ state: "COMPLETED", output })),
  );
  const grants = await slurm.ok(`for tenant in physics biology; do kiseki tenant grants $tenant --ca /run/storage/pki --json; done |
    grep -E ':job-(${jobs.join("|")})"'`);
  expect(grants.split("\n").map((line) => JSON.parse(line).revoked)).toEqual([true, true, true]);
  expect(await slurm.ok("ls /var/lib/kiseki-grants")).toBe("");
}

test("[GRANT-4] a checked account gets a grant of its tenant, which is revoked even after the account has moved", checkGrantsOfAccounts);

for (const variant of VARIANTS) {
  longTest(`with the programs of ${variant}, an account gets a grant of its tenant`, async () => {
    await slurm.ok(`mount -t tmpfs -o mode=755 tmpfs /usr/local/sbin; ${linkPrograms(variant, "/usr/local/sbin")}`);
    await checkGrantsOfAccounts().finally(() => slurm.ok("umount /usr/local/sbin"));
  });
}

test("account names are only text; a BOM, CRLF and CR in their list are accepted, and an invalid list is refused", async () => {
  const lookUp = (list: string, account: string, filter = "cat") =>
    slurm.root(`${filter} > /tmp/accounts; . ${SCRIPTS}/accounts.sh; tenant_of_account /tmp/accounts '${account}'`, list);
  const clean = "007 a\n\n # a note\n7\tb # another\n1e3 c\n* d\n$(id) e\nOptics f\n-n 010\nphysík g";
  const listed = { "007": "a", 7: "b", "1e3": "c", "*": "d", "$(id)": "e", optics: "f", "-n": "010", physík: "g" };
  for (const list of [clean, `\ufeff${clean.replaceAll("\n", "\r\n")}\r\n`, `# accounts\r${clean.replaceAll("\n", "\r")}`]) {
    for (const [account, stdout] of Object.entries({ ...listed, 1000: "", "0.7": "", "opt*": "", "#": "", "": "" })) {
      expect(await lookUp(list, account), account).toMatchObject({ status: 0, stdout, stderr: "" });
    }
  }
  const refused = (text: string) => ({ status: 1, stdout: "", stderr: expect.stringContaining(text) });
  for (const line of ["b", "b ../c", "b c d", "b C", "a y"]) expect(await lookUp(`a x\n${line}`, "a")).toMatchObject(refused("line 2"));
  expect(await lookUp("a x\n", "a", "iconv -t UTF-16")).toMatchObject(refused("save it as UTF-8"));
  expect(await lookUp("", "a", "rm /tmp/accounts")).toMatchObject(refused("missing or unreadable"));
});

test("renew-grant.sh reads openssl's times in every month", async () => {
  const months = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
  const times = [2027, 2028, 2100].flatMap((year) => months.map((month) => `${month}  9 08:09:59 ${year} GMT`));
  const script = `eval "$(sed -n '/^seconds_of/,/^}/p' ${SCRIPTS}/renew-grant.sh)"; while read -r time; do seconds_of "$time"; done`;
  expect(await slurm.ok(script, `${times.join("\n")}\n`)).toBe(times.map((time) => Date.parse(time) / 1_000).join("\n"));
});

test("[HOST-3] shellcheck accepts the scripts", async () => {
  const repository = join(import.meta.dir, "../..");
  const scripts = readdirSync(join(repository, "contrib/slurm")).filter((name) => /\.(sh|sbatch)$/.test(name));
  const paths = [...scripts.map((name) => join("contrib/slurm", name)), "test/slurm/boot.sh"];
  expect(await run("shellcheck", ["-x", ...paths], { cwd: repository })).toMatchObject({ status: 0, stdout: "" });
});
