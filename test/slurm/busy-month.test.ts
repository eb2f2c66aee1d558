/**
 * Random jobs of three users on one small disk, between key rotations, new snapshots, kills, live upgrades, typos and scrubs. Some jobs get
 * root's pools from the Prolog, and others keep pools in a directory of their user.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { Chance, howToRepeat, SEED } from "../random/settings.ts";
import { cleanUp, declareFault } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { CONF, CONNECTION, SlurmCluster } from "./cluster.ts";
import { Job } from "./sleeping-job.ts";

const ROOT = "/var/cache/kiseki";
const USERS = ["jobuser", "second", "third"];
const MB = 1_000_000;
const DISK_BYTES = 56 * MB;
/** Pools may fill this much of the disk. */
const LIMIT_BYTES = 0.8 * DISK_BYTES;
/** The size of a pool of each dataset, rounded up. */
const DATASETS = { "/large": 9 * MB, "/small": 8 * MB, "/mixed": 7 * MB, "/mixed/small": 4 * MB };
/** A staging needs this much more than its pool: the manifest's journal and spare space, and the directories of two pools. */
const STAGING_BYTES = 15 * MB;
/** The directories of a mount's own pool, and the most that it caches. */
const MOUNT_BYTES = 2.5 * MB;
const JOBS_MAX = 3;
/** Each round has every kind of step once, in a random order. */
const ROUNDS = IS_LONG ? 10 : 1;

type Dataset = keyof typeof DATASETS;

interface Plan {
  readonly user: string;
  readonly dataset: Dataset;
  readonly isByProlog: boolean;
  /** A further dataset, which cannot be staged. */
  readonly mistake?: string;
}

interface Running extends Plan {
  readonly job: Job;
  readonly snapshot: string;
  /** The path of its kept pool, or null if the dataset has not fitted. */
  readonly pool: string | null;
}

const chance = new Chance(SEED);
const running = new Set<Running>();
const history: string[] = [];
let slurm: SlurmCluster;
let snapshots = 0;
let jobsThatHadToFit = 0;

const newest = (): string => `day-${snapshots}`;
const admin = (script: string): Promise<string> => slurm.ok(`export ${CONNECTION}; ${script}`);
const directoryOf = ({ user, isByProlog }: Plan): string => (isByProlog ? `${ROOT}/shared` : `${ROOT}/own/${user}`);
const mountpointOf = (job: Job): string => `$HOME/job-${job.id}`;

/** The finished pools of all owners, with their sizes. */
async function pools(): Promise<Map<string, number>> {
  const pattern = "[0-9a-f]".repeat(32);
  const lines = await slurm.ok(`shopt -s nullglob; for pool in ${ROOT}/{shared,own/*}/${pattern}; do du -sB1 $pool; done`);
  return new Map(Array.from(lines.matchAll(/(\d+)\t(.+)/g), ([, bytes, path = ""]) => [path, Number(bytes)]));
}

/** Whether all these jobs fit for certain, even if none shares a pool. A staging cannot evict the pools of another owner. */
async function fit(plans: readonly Plan[]): Promise<boolean> {
  const isFixed = (path: string): boolean =>
    running.values().some(({ pool }) => pool === path) || plans.some((plan) => !path.startsWith(`${directoryOf(plan)}/`));
  const fixedBytes = (await pools()).entries().reduce((sum, [path, bytes]) => sum + (isFixed(path) ? bytes : 0), 0);
  const distinct = new Map(plans.map((plan) => [directoryOf(plan) + plan.dataset, DATASETS[plan.dataset] + STAGING_BYTES]));
  const privateBytes = running.values().reduce((sum, { pool, dataset }) => sum + MOUNT_BYTES + (pool === null ? DATASETS[dataset] : 0), 0);
  return distinct.values().reduce((sum, bytes) => sum + bytes, fixedBytes + privateBytes) <= LIMIT_BYTES;
}

async function start(plan: Plan, mustFit: boolean): Promise<void> {
  const { user, dataset, isByProlog, mistake } = plan;
  const snapshot = newest();
  const job = await Job.submit(user);
  const paths =
    mistake === undefined
      ? [dataset]
      : chance.pick([
          [mistake, dataset],
          [dataset, mistake],
        ]);
  const comment = isByProlog ? `kiseki:${paths.join()} kiseki-snapshot:${snapshot}` : "";
  expect((await job.call("prolog.sh", comment)).status).toBe(0);
  const at = mountpointOf(job);
  const own = `,snapshot=${snapshot},cache_shared=${directoryOf(plan)},cache_dir=${ROOT}/own/cache-${user}`;
  const options = `cache_l1_max=16M,transfer_workers=1${isByProlog ? ",cache_mode=pinned" : own}`;
  const stagings = isByProlog ? [] : paths.map((path) => `kiseki stage ${at}${path} >&2 || true`);
  const stats = await job.task(`mkdir ${at}; kiseki mount ${at} -o ${options} >&2; ${stagings.join("\n")}
    kiseki cache stats --json ${at}`);
  const id = JSON.parse(stats).datasets.find(({ path }: { path: string }) => path === dataset)?.keptPool;
  running.add({ ...plan, job, snapshot, pool: id === undefined ? null : `${directoryOf(plan)}/${id}` });
  if (!mustFit) return;
  jobsThatHadToFit++;
  expect(id, `job ${job.id} has no kept pool of ${dataset}`).toBeDefined();
}

/** The job reads its dataset only now, so that only its staging has kept the pool in use. */
async function end(each: Running): Promise<void> {
  const { job, snapshot, dataset, pool } = each;
  const at = mountpointOf(job);
  const stats = await job.task(`diff -r /run/trees/${snapshot}${dataset} ${at}${dataset} >&2
    kiseki cache stats --json ${at}; kiseki umount ${at} >&2; rmdir ${at}`);
  if (pool !== null) expect(JSON.parse(stats).reads.misses).toBe(0);
  running.delete(each);
  await job.end();
}

function plan(): Plan {
  return { user: chance.pick(USERS), dataset: chance.pick(Object.keys(DATASETS) as Dataset[]), isByProlog: chance.below(3) > 0 };
}

async function startAll(...plans: Plan[]): Promise<void> {
  while (running.size + plans.length > JOBS_MAX) await end(chance.pick([...running]));
  history.push(JSON.stringify(plans));
  const mustFit = await fit(plans);
  await Promise.all(plans.map((each) => start(each, mustFit)));
}

async function anyJob(): Promise<Running> {
  if (running.size === 0) await startAll(plan());
  return chance.pick([...running]);
}

async function newSnapshot(): Promise<void> {
  const before = newest();
  snapshots++;
  await admin(`cd /run/trees; cp -al ${before} ${newest()}; cd ${newest()}
    rm small/$(ls small | head -n 1) mixed/small/$(ls mixed/small | tail -n 1)
    for top in small mixed/small; do head -c 20000 /dev/urandom > $top/new-${snapshots}; done
    kiseki sync --delete . kiseki://default/; kiseki snapshot create kiseki://default ${newest()}
    kiseki snapshot create kiseki://default --prefix day- --keep 2`);
}

const STEPS: Record<string, () => Promise<unknown>> = {
  job: () => startAll(plan()),
  typo: () => startAll({ ...plan(), mistake: "/trian" }),
  async oversized() {
    const one = plan();
    await startAll(one);
    const before = [...(await pools()).keys()];
    const keep = `kiseki stage --keep --snapshot ${newest()} --dataset /huge --cache-shared ${directoryOf(one)} 2>&1 || true`;
    const said = one.isByProlog ? admin(keep) : slurm.asUser(`KISEKI_CREDENTIALS=~/grant.json ${CONNECTION} ${keep}`, one.user);
    expect(await said).toContain("CacheCapacityExceeded");
    expect([...(await pools()).keys()]).toEqual(before);
  },
  async "sweep during a rotation"() {
    const one = plan();
    await Promise.all([
      startAll(one, { ...one, user: one.isByProlog ? chance.pick(USERS) : one.user }),
      admin("kiseki tenant rotate acme"),
    ]);
  },
  "new snapshot": newSnapshot,
  async "killed stager"() {
    const { dataset } = plan();
    await admin(`kiseki stage --keep --snapshot ${newest()} --dataset ${dataset} --cache-shared ${ROOT}/shared &> /dev/null &
      until compgen -G '${ROOT}/shared/build/acme/*/staging/*' > /dev/null || ! kill -0 $! 2> /dev/null; do sleep 0.01; done
      kill -KILL $! 2> /dev/null || true; wait`);
    // Another user cannot evict what it has left.
    await startAll({ ...plan(), dataset, isByProlog: true });
  },
  async "killed mount"() {
    const { job } = await anyJob();
    const pid = `kiseki cache stats --json ${mountpointOf(job)} | python3 -c 'import json, sys; print(json.load(sys.stdin)["pid"])'`;
    await job.task(`old=$(${pid}); kill -KILL $old; until new=$( (${pid}) 2> /dev/null) && [ $new != $old ]; do sleep 0.1; done`);
  },
  async "live upgrade"() {
    const { job } = await anyJob();
    await job.task(`kiseki mount --replace ${mountpointOf(job)}`);
  },
  scrub: () => slurm.ok(`kiseki scrub ${chance.pick(["--cache-shared-ttl 0", "--make-space 30M"])}`),
};

beforeAll(async () => {
  declareFault();
  slurm = await SlurmCluster.start("");
  Job.slurm = slurm;
  await admin(`mkdir ${ROOT}; mount -t tmpfs -o size=${DISK_BYTES},mode=755 tmpfs ${ROOT}; install -d -m 1777 ${ROOT}/own
    mkdir -p /run/trees/day-0/{large,small,mixed/small,huge}; cd /run/trees/day-0
    fill() { head -c $2 /dev/urandom | split -a 3 -b $3 - $1/; }
    fill large 8000000 4000000; fill small 6000000 20000; fill mixed 3000000 150000; fill mixed/small 2000000 20000
    head -c 30000 /dev/urandom > /run/piece; tee huge/a{1..800} < /run/piece | tee huge/b{1..800} > /dev/null
    kiseki sync . kiseki://default/; kiseki snapshot create kiseki://default day-0
    (umask 077; kiseki tenant grant acme --ca /run/storage/pki --namespace default:ro --expires 1d --out - > /run/grant.json)
    for user in ${USERS.join(" ")}; do id $user || useradd --create-home $user; install -o $user -m 600 /run/grant.json /home/$user/; done`);
  const grant = "KISEKI_SLURM_GRANT_COMMAND='f() { [ $1 = revoke ] || cat /run/grant.json; }; f'";
  await slurm.ok(`cat > ${CONF}`, [CONNECTION, "KISEKI_STAGE_SHARED=yes KISEKI_CACHE_L1_MAX=16M", grant, ""].join("\n"));
});
afterAll(cleanUp);

test(
  "[KEPT-1, KEPT-5, KEPT-13, JOB-8] each job whose dataset fits reads it from a kept pool, no pool in use is deleted, and nothing is left",
  async () => {
    try {
      for (let round = 0; round < ROUNDS; round++) {
        for (const left = Object.keys(STEPS); left.length > 0;) {
          const [step = ""] = left.splice(chance.below(left.length), 1);
          history.push(step);
          await STEPS[step]?.();
          const existing = await pools();
          expect([...running].filter(({ pool }) => pool !== null && !existing.has(pool))).toEqual([]);
        }
      }
      for (const each of running) await end(each);
    } catch (error) {
      console.error([howToRepeat("slurm/busy-month"), ...history].join("\n"));
      throw error;
    }
    expect(jobsThatHadToFit).toBeGreaterThanOrEqual(ROUNDS);
    await slurm.ok("kiseki scrub --cache-shared-ttl 0");
    const files = `find ${ROOT} ! -type d ! -name node.lock; find ${ROOT}/job-* /run/kiseki-slurm/* -maxdepth 0 2> /dev/null`;
    expect(await slurm.ok(`${files} || true; findmnt --types fuse.kiseki || true`)).toBe("");
    await slurm.until("! ps -eo args | grep -E 'kiseki.* (snapshot-guard|[a-z]+-process)'");
  },
  ROUNDS * 300_000,
);
