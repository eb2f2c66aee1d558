// @needs tc
/**
 * KISEKI_STAGE_SHARED. The tests call the scripts as slurmd does, for jobs that only sleep. This Slurm has no Prolog and no Epilog, so a test
 * can omit one, and squeue still gives the true state of each job.
 */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { linkPrograms, VARIANTS } from "../commands/host-programs.ts";
import { cleanUp } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { withoutProgress } from "../support/progress.ts";
import { CONF, CONNECTION, SlurmCluster } from "./cluster.ts";
import { Job, QUIET } from "./sleeping-job.ts";

const ROOT = "/var/cache/kiseki";
const SHARED = `${ROOT}/shared`;
/** The cache disk takes one of the datasets /large and /other, but not both. */
const [DISK_BYTES, LARGE_BYTES] = [48_000_000, 24_000_000];
const SMALL = "kiseki:/small kiseki-snapshot:v1";
const NEW_GRANT = "kiseki tenant grant acme --ca /run/storage/pki --namespace default --out -";

let slurm: SlurmCluster;

async function configure(...settings: string[]): Promise<void> {
  const shared = [CONNECTION, "KISEKI_STAGE_SHARED=yes", "KISEKI_SLURM_GRANT_COMMAND='f() { [ $1 = revoke ] || cat /run/grant.json; }; f'"];
  await slurm.ok(`cat > ${CONF}`, [...shared, ...settings, ""].join("\n"));
}

const keptPools = async (): Promise<string[]> => (await slurm.ok(`ls ${SHARED} || true`)).match(/^[0-9a-f]{32}$/gm) ?? [];

/** Leaves an unused kept pool, and returns its id. */
async function keep(dataset: string): Promise<string> {
  const keeping = `kiseki stage --keep --cache-shared ${SHARED} --snapshot v1 --dataset ${dataset}`;
  return await slurm.ok(`basename $(${CONNECTION} ${keeping})`);
}

/** Runs `work` with programs that come first in the scripts' PATH. */
async function withPrograms(install: string, work: () => Promise<void>): Promise<void> {
  await slurm.ok(`mount -t tmpfs -o mode=755 tmpfs /usr/local/sbin; ${install}`);
  await work().finally(() => slurm.ok("umount /usr/local/sbin"));
}

beforeAll(async () => {
  slurm = await SlurmCluster.start("");
  Job.slurm = slurm;
  await slurm.ok(`export ${CONNECTION}; useradd --create-home other
    mkdir ${ROOT}; mount -t tmpfs -o size=${DISK_BYTES},mode=755 tmpfs ${ROOT}
    mkdir -p /run/tree/{small,large,other,links,results}; cd /run/tree; chmod 777 results
    echo small > small/file; head -c 200000 /dev/urandom > small/chunked
    for name in large other; do head -c ${LARGE_BYTES} /dev/urandom > $name/file; done
    ln -s /run/host/secret links/absolute; ln -s ../../../run/host/secret links/relative
    kiseki sync . kiseki://default/; kiseki snapshot create kiseki://default v1
    (umask 077; ${NEW_GRANT} --expires 1d > /run/grant.json)`);
  await configure();
});
afterAll(cleanUp);

afterEach(async () => {
  await configure();
  await Promise.all([...Job.running].map((job) => job.end()));
  expect(
    await slurm.ok(`rm -rf ${SHARED}; find ${ROOT} /run/kiseki-slurm -mindepth 1 -maxdepth 1; findmnt --types fuse.kiseki || true`),
  ).toBe("");
});

test("[JOB-8, KEPT-1, KEPT-4] jobs of two users read one encrypted pool, whatever the site's other settings, and nobody else learns its id", async () => {
  await configure("KISEKI_CACHE_ENCRYPTION=off", "KISEKI_CACHE_SHARED=/run/of-settings");
  await slurm.ok("cat > /etc/kiseki/config.toml", 'cache_shared = "/run/of-toml"\nlog_file = "/tmp/$USER.log"\n');
  const [own, mounted] = await Promise.all([Job.start(SMALL), Job.start(`${SMALL} kiseki-results`, "other")]);
  const pools = await keptPools();
  expect(pools).toHaveLength(1);
  const read = (data: string): string => `cmp ${data}/small/chunked /run/tree/small/chunked && kiseki cache stats --json ${data}`;
  // Each step of a job has the pool, and --stage finds it staged.
  const step = `kiseki run --mkdir data --stage /small -- sh -c '${read("data")}' 2>&1`;
  const steps = [await own.task(step), await own.task(step)];
  const byProlog = await mounted.task(`touch $KISEKI_RESULTS/results/new; XDG_RUNTIME_DIR=$KISEKI_CACHE_DIR.run; export XDG_RUNTIME_DIR
    ${read("$KISEKI_MOUNTPOINT")}`);
  const served = { pool: { encrypted: false }, datasets: [{ keptPool: pools[0] }], transport: { tlsBytes: 0 } };
  expect([...steps, byProlog].map((stats) => JSON.parse(withoutProgress(stats)))).toMatchObject([served, served, served]);

  const pieceOfFile = `open("/run/tree/small/chunked", "rb").read(64)`;
  expect(
    await slurm.ok(`find ${SHARED} -type f -exec cat {} + | python3 -c 'import sys; print(${pieceOfFile} in sys.stdin.buffer.read())'`),
  ).toBe("False");
  const places = `${ROOT} /run/kiseki-slurm /run/kiseki /var/log/kiseki /tmp`;
  const visible = await slurm.ok(`setpriv --reuid=nobody --regid=nogroup --clear-groups \
    sh -c 'ps -eww; find ${places} -printf "%p %l\\n" -type f -exec cat {} +' 2>&1 || true`);
  expect([visible.includes(`job-${own.id}.shared`), visible.includes(pools[0] ?? "")]).toEqual([true, false]);
  await Promise.all([own.end(), mounted.end()]);
  expect(await slurm.ok(`rm /etc/kiseki/config.toml; ls -d /run/of-* 2> /dev/null || grep -r ${pools[0]} /var/log/kiseki || true`)).toBe(
    "",
  );
});

test("[KEPT-11] root follows no name and no link of a job on the host, and uses no grant that the user has changed", async () => {
  await slurm.ok(`mkdir -m 700 /run/host; echo secret > /run/host/secret; touch -a -d 2001-01-01 /run/host/secret`);
  const job = await Job.submit();
  // The user overwrites the job's grant just before root stages.
  const overwrite = `[ "$2" != --keep ] || echo changed > /run/kiseki-slurm/job-${job.id}.grant`;
  await withPrograms(
    `printf '%s\\n' '#!/bin/sh' '${overwrite}' 'exec /usr/bin/kiseki "$@"' > /usr/local/sbin/kiseki; chmod +x /usr/local/sbin/kiseki`,
    async () => {
      expect(await job.call("prolog.sh", "kiseki:/links kiseki-snapshot:v1")).toMatchObject(QUIET);
    },
  );
  expect(await job.staging()).toBe("kept");
  for (const comment of [
    "kiseki:/run/host/secret,--log-file,/run/host/log kiseki-snapshot:v1",
    "kiseki:/small kiseki-snapshot:../../run/host/new kiseki-namespace:/run/host",
  ]) {
    expect(await job.call("prolog.sh", comment)).toMatchObject({
      status: 0,
      stderr: expect.stringContaining("starts without staged data"),
    });
    expect(await job.staging()).toBe("");
  }
  expect(await slurm.ok("find /run/host -mindepth 1 -printf '%f %AY\\n'")).toBe("secret 2001");
});

test("[JOB-8, KEPT-5] a pool is safe until its job's end, and then gives way to a private staging, whatever the job has left", async () => {
  const holder = await Job.start("kiseki:/large kiseki-snapshot:v1");
  const [pool = ""] = await keptPools();
  const left = await holder.task(`cd ${SHARED}/${pool}; exec 5< lent.lock 6< $(find files -type f | head -n 1); flock --shared 5
    chmod 700 $KISEKI_CACHE_SHARED; rm $KISEKI_CACHE_SHARED/*; sleep 600 &> /dev/null & echo $!`);
  const later = await Job.submit("other");
  expect((await later.call("prolog.sh", "kiseki:/other")).stderr).toMatch(/CacheCapacityExceeded.*\n.*starts without staged data/);
  expect(await keptPools()).toEqual([pool]);
  await holder.end();

  await configure("KISEKI_CACHE_L2_MAX=16M");
  expect((await later.call("prolog.sh", "kiseki:/other")).stderr).toContain("starts without staged data");
  expect(await keptPools()).toEqual([pool]);
  await configure();
  expect(await later.call("prolog.sh", "kiseki:/small,/other")).toMatchObject(QUIET);
  expect([await later.staging(), await keptPools()]).toEqual(["private", []]);
  await slurm.ok(`kill ${left}`);
});

longTest("[KEPT-5] a pool gives way to the manifest of a job without a grant", async () => {
  await keep("/large");
  await slurm.ok(`head -c ${DISK_BYTES * 0.85 - LARGE_BYTES} /dev/zero > ${ROOT}/filler`);
  await configure("KISEKI_SLURM_GRANT_COMMAND=");
  const job = await Job.start(SMALL);
  expect([await job.staging(), await keptPools()]).toEqual(["private", []]);
  await slurm.ok(`rm ${ROOT}/filler`);
});

longTest("[KEPT-5] a requeued job whose Epilog never ran pins nothing, even with a mount that it has left", async () => {
  const lost = await Job.start("kiseki:/large kiseki-snapshot:v1 kiseki-mount");
  const before = await keptPools();
  await slurm.ok(`scontrol requeuehold ${lost.id}`);
  await slurm.untilTrue("the requeue", async () => (await slurm.state(lost.id)) === "PENDING");
  const job = await Job.start("kiseki:/other kiseki-snapshot:v1", "other");
  expect(await job.staging()).toBe("kept");
  expect((await keptPools()).map((pool) => before.includes(pool))).toEqual([false]);
});

test("[KEPT-10] the Epilog records the last use of its job's pool, and deletes old pools", async () => {
  const old = await keep("/links");
  const job = await Job.start(SMALL);
  const [used] = (await keptPools()).filter((pool) => pool !== old);
  await slurm.ok(`touch -d '2 days ago' ${SHARED}/*/use.lock`);
  await configure("KISEKI_CACHE_SHARED_TTL=1d");
  expect(await job.call("epilog.sh")).toMatchObject({ status: 0, stdout: "", stderr: expect.not.stringContaining(old) });
  expect(await keptPools()).toEqual([used ?? ""]);
  await job.end();
  expect(await keptPools()).toEqual([used ?? ""]);
});

test("[JOB-8] a mistyped dataset costs a job none of its other pools, wherever it stands", async () => {
  const pool = await keep("/large");
  const job = await Job.submit();
  expect(await job.call("prolog.sh", "kiseki:/trian,/large,/vla,/large/ kiseki-snapshot:v1")).toMatchObject({
    status: 0,
    stderr: expect.stringMatching(/stages privately: \/vla: no such file.*\n.*no such file.*\n.*starts without some of its staged data\n$/),
  });
  expect([await job.staging(), await job.task("ls $KISEKI_CACHE_SHARED"), await keptPools()]).toEqual(["kept", pool, [pool]]);
});

test("[JOB-8, SNAP-8] pruning skips a job's snapshot from its Prolog to its Epilog, although it has no mount", async () => {
  const prune = (): Promise<string> =>
    slurm.ok(`export ${CONNECTION}; kiseki snapshot create kiseki://default --prefix daily- --keep 1 &> /dev/null
      kiseki snapshot list kiseki://default | grep -c '^daily-1 ' || true`);
  await slurm.ok(`${CONNECTION} kiseki snapshot create kiseki://default daily-1`);
  const job = await Job.start("kiseki:/small kiseki-snapshot:daily-1");
  expect(await prune()).toBe("1");
  await job.end();
  // The snapshots of this prefix are named by the second.
  await Bun.sleep(1_000);
  expect(await prune()).toBe("0");
  expect(await slurm.ok("ps -eo args")).not.toContain("snapshot-guard");
});

test("[KEPT-10] root's timer keeps to Slurm's time, and expires users' pools as those users, without following their links", async () => {
  await configure("KISEKI_CACHE_SHARED_TTL=30d");
  await slurm.ok(
    "install -d -m 1777 /run/users; cat > /etc/kiseki/config.toml",
    'cache_shared = "/run/users/$USER"\ncache_shared_ttl = "2d"\n',
  );
  await (await Job.start(SMALL)).end();
  const [ofSlurm] = await keptPools();
  const keepAs = (words: string): Promise<string> => slurm.asUser(`${CONNECTION} kiseki stage --keep kiseki://default@v1/small ${words}`);
  const [configured, noted, lasting] = [
    await keepAs("; rm -r /tmp/kiseki-$UID/kept"),
    await keepAs("--cache-shared /run/users/noted"),
    await keepAs("--cache-shared /run/users/lasting --cache-shared-ttl 9d"),
  ];
  // Root has a directory that its scrub does not know.
  const unknown = await slurm.ok(`${CONNECTION} kiseki stage --keep kiseki://default@v1/small --cache-shared /run/unknown
    for note in /run/kiseki/kept/*; do [ $(readlink $note) != /run/unknown ] || rm $note; done`);
  await slurm.asUser(
    `ln -s /run/unknown /tmp/kiseki-$UID/kept/link; ln -s ${unknown} /run/users/noted/; ln -s ${unknown} ${noted}/files/link`,
  );
  await slurm.asUser("ln -s /run/unknown /run/users/other", "other");
  const pools = [`${SHARED}/${ofSlurm}`, configured, noted, lasting, unknown];
  await slurm.ok(`for pool in ${pools.join(" ")}; do touch -d '8 days ago' $pool/use.lock; done; env -i /usr/bin/kiseki scrub`);
  expect((await slurm.ok(`ls -d ${pools.map((pool) => `${pool}/kept.json`).join(" ")} 2> /dev/null || true`)).split("\n").sort()).toEqual(
    [pools[0], lasting, unknown].map((pool) => `${pool}/kept.json`).sort(),
  );
  expect(await slurm.ok("find /run/users -mindepth 1 -user root; rm -r /etc/kiseki/config.toml /run/users /run/unknown")).toBe("");
});

test("[KEPT-4] a job is told that it keeps nothing in another user's directory", async () => {
  await keep("/small");
  const job = `${CONNECTION} kiseki run --mkdir data -o snapshot=v1,cache_shared=${SHARED} --stage /small -- true 2>&1`;
  expect((await slurm.asUser(job)).match(/cache_shared .* belongs to another user/g)).toHaveLength(1);
});

test("[JOB-8] a Prolog that cannot keep a dataset stages it privately, and the job is not refused", async () => {
  const required = "KISEKI_STAGE_REQUIRED=yes";
  const expectPrivate = async (cause: string): Promise<void> => {
    const job = await Job.submit();
    const stderr = expect.stringMatching(`^kiseki: job ${job.id} stages privately: .*${cause}.*\n$`);
    expect(await job.call("prolog.sh", SMALL)).toMatchObject({ status: 0, stderr });
    expect(await job.staging()).toBe("private");
    await job.end();
  };
  await configure(required);
  await slurm.ok("kiseki policy set wipe_required=true --data-dir /run/storage");
  await expectPrivate("policy").finally(() => slurm.ok("kiseki policy set wipe_required=false --data-dir /run/storage"));
  await slurm.ok(`chmod 777 ${SHARED}`);
  await expectPrivate("others can write");
});

longTest("with required staging, an outage fails the Prolog, and a mistyped dataset only the job", async () => {
  const job = await Job.submit();
  await configure("KISEKI_STAGE_REQUIRED=yes");
  const mistyped = await job.call("prolog.sh", "kiseki:/small,/trian kiseki-snapshot:v1");
  expect(mistyped).toMatchObject({
    status: 0,
    stderr: expect.stringMatching(/\/trian: no such file.*\n.*cannot start without staged data\n$/),
  });
  expect(JSON.parse(await slurm.ok(`kiseki stage --status --json --cache-shared ${SHARED}`)).users).toEqual([]);
  await configure("KISEKI_STAGE_REQUIRED=yes", "KISEKI_DATA_ADDR=127.0.0.1:9 KISEKI_CONNECT_TIMEOUT=1");
  expect(await job.call("prolog.sh", SMALL)).toMatchObject({ status: 1, stderr: expect.not.stringContaining("stages privately") });
});

test("a task drops the links of another job or node, but not the user's own cache_shared", async () => {
  const [sharing, plain] = await Promise.all([Job.start(SMALL), Job.start("")]);
  const links = (job: Job): string => `KISEKI_SLURM_JOB=${job.id} KISEKI_CACHE_SHARED=${ROOT}/job-${job.id}.shared`;
  expect(await plain.staging(links(sharing))).toBe("");
  expect(await plain.staging(links(plain))).toBe("");
  expect(await plain.task("echo $KISEKI_CACHE_SHARED", `KISEKI_SLURM_JOB=${sharing.id} KISEKI_CACHE_SHARED=/own`)).toBe("/own");
  expect(await sharing.task("echo $KISEKI_CACHE_SHARED", links(plain))).toBe(`${ROOT}/job-${sharing.id}.shared`);
  expect(await sharing.staging(`KISEKI_SLURM_JOB=${sharing.id} KISEKI_CACHE_POOL_ID=of-the-first-node`)).toBe("kept");
});

/** The first grant lasts `seconds`, and its renewal a day. */
async function configureShortGrant(seconds: number): Promise<void> {
  const issuer = `[ $1 != revoke ] || exit 0
    if mkdir /run/issued-$2; then ${CONNECTION} ${NEW_GRANT} --expires ${seconds}s; else cat /run/grant.json; fi`;
  await slurm.ok("cat > /run/issuer.sh", issuer);
  await configure("KISEKI_SLURM_GRANT_COMMAND='bash /run/issuer.sh'");
}

test("root's copy of the grant is renewed, and stays root's", async () => {
  await configureShortGrant(4);
  const job = await Job.submit();
  expect((await job.call("prolog.sh", SMALL)).status).toBe(0);
  const copy = `/run/kiseki-slurm/job-${job.id}.root-grant`;
  await slurm.until(`test "$(< ${copy})" = "$(< /run/grant.json)"`);
  expect(await slurm.ok(`stat -c '%U %a' ${copy}`)).toBe("root 400");
});

longTest("a staging outlasts its first grant", async () => {
  // All chunks are in flight at once, and each must arrive within 30 s.
  const [grantSeconds, stagingSeconds] = [15, 20];
  await configureShortGrant(grantSeconds);
  await slurm.ok(`tc qdisc add dev lo root tbf rate ${LARGE_BYTES / stagingSeconds}bps burst 256k latency 100ms`);
  const job = await Job.start("kiseki:/large kiseki-snapshot:v1").finally(() => slurm.ok("tc qdisc del dev lo root"));
  expect(await job.staging()).toBe("kept");
});

for (const variant of VARIANTS) {
  longTest(`with the programs of ${variant}, a job gets a kept pool, which later gives way`, async () => {
    await withPrograms(linkPrograms(variant, "/usr/local/sbin"), async () => {
      const sharing = await Job.start("kiseki:/large kiseki-snapshot:v1");
      const links = await sharing.task(`stat -c '%U %a' $KISEKI_CACHE_SHARED; readlink $KISEKI_CACHE_SHARED/*`);
      expect(links).toBe(`jobuser 500\n${SHARED}/${await keptPools()}`);
      await sharing.end();
      const live = await Job.start("kiseki:/other");
      expect([await live.staging(), await keptPools()]).toEqual(["private", []]);
      await live.end();
    });
  });
}
