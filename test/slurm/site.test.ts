/**
 * Follows training jobs through a site as the manual recommends it: a cluster on S3, Slurm with the shipped settings, a grant for each job,
 * kept pools, and two ordinary users on one machine. Nobody but root has the tenant's credentials.
 */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { CacheStats } from "#client/control/stats.ts";
import { until } from "../support/deadline.ts";
import { cleanUp } from "../support/harness.ts";
import { sampleOf } from "../support/monitoring/metrics.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";
import { isOfSlowMachine } from "../support/warnings/kinds.ts";
import { BLOCKS, CONF, CONNECTION, INSTALL, INSTALL_ISSUER, SITE_CONF, SlurmCluster, TO_ISSUER } from "./cluster.ts";
import { NODES, startStorage } from "./storage-cluster.ts";

const script = (name: string): string => BLOCKS.find((block) => block.name === name)?.code ?? "";

/** Samples of the size of ImageNet's. */
const [SAMPLES, SAMPLE_BYTES] = [200, 110_000];
const DATASET_BYTES = SAMPLES * SAMPLE_BYTES;
/** train.py saves two checkpoints of 5 MB. */
const SAVED_BYTES = 10_000_000;
/** Encryption adds a little, and an overloaded machine repeats a few transfers. One more pass over the dataset would add twice this. */
const EXTRA_BYTES_MAX = DATASET_BYTES / 2;
/** The main thread serves the first reads after each pause of the application. */
const READERS_SHARE_MIN = 0.75;

const STAGED = "kiseki-namespace:datasets kiseki:/train kiseki-snapshot:january";
const OWN_STAGING = `${CONNECTION} exec kiseki run --mkdir /tmp/own --namespace datasets --snapshot january --stage /train \
  --results /tmp/own-results -- ./train /tmp/own /tmp/own-results`;
/** The last job asks the Prolog for nothing, and stages into its own pool. */
const JOBS = [
  { user: "alice", project: "climate", submit: `sbatch --comment '${STAGED}' training.sh` },
  { user: "bob", project: "optics", submit: `sbatch --comment '${STAGED} kiseki-mount kiseki-results' mounted.sh` },
  { user: "bob", project: "optics", submit: `sbatch --wrap '${OWN_STAGING}'` },
];

let slurm: SlurmCluster;
let s3: TestS3;
let datasetHash: string;

const asAdministrator = (commands: string): Promise<string> => slurm.ok(`export ${CONNECTION}\n${commands}`);

/** Installs the shipped settings, and changes only the site's names and the way to the issuer, which setup.test.ts covers. */
async function configureSlurm(): Promise<void> {
  await slurm.ok("install -m 755 /dev/stdin /usr/local/bin/to-issuer", TO_ISSUER);
  await slurm.ok(`${INSTALL}${INSTALL_ISSUER}
    sed -i 's/storage1:9100,storage2:9100/node1:9100/; s/^KISEKI_TENANT=physics/KISEKI_TENANT=acme/' ${CONF} /etc/kiseki/grants.conf
    echo KISEKI_SLURM_GRANT_COMMAND=to-issuer >> ${CONF}
    echo KISEKI_STAGE_SHARED=yes >> ${CONF}`);
  // Two cores would give a mount one worker and three readers.
  await slurm.ok("cat > /etc/kiseki/config.toml", "transfer_workers = 2\nreader_threads = 4\n");
}

beforeAll(async () => {
  [s3, slurm] = await Promise.all([TestS3.start(), SlurmCluster.start(SITE_CONF, { hasStorageNode: false })]);
  await startStorage(slurm, s3);
  await configureSlurm();
  await asAdministrator(`ca='--ca /run/site/node1/pki'
    kiseki tenant create acme $ca --out /etc/kiseki/acme.json
    kiseki tenant issuer acme $ca --credentials /etc/kiseki/acme.json --out /etc/kiseki/issuer.json
    kiseki namespace create datasets
    mkdir /run/site/train; cd /run/site/train
    head -c ${DATASET_BYTES} /dev/urandom | split --bytes ${SAMPLE_BYTES} --numeric-suffixes --suffix-length 3
    kiseki sync . kiseki://datasets/train
    kiseki snapshot create kiseki://datasets january
    # Jobs that read the live tree would get another hash.
    mkdir ../later; echo later > ../later/later; kiseki sync ../later kiseki://datasets/train`);
  datasetHash = (await slurm.ok("cat /run/site/train/* | sha256sum")).split(" ")[0] ?? "";
  const files = {
    train: readFileSync(join(import.meta.dir, "train.py"), "utf8"),
    "training.sh": script("training.sh"),
    "mounted.sh": script("mounted.sh"),
  };
  for (const { user, project } of JOBS.slice(0, 2)) {
    await asAdministrator(`groupadd proj-${project}; useradd --create-home --groups proj-${project} ${user}
      kiseki namespace create ${project} --owner ${user}:proj-${project} --mode 2770`);
    for (const [name, text] of Object.entries(files)) await slurm.ok(`install -m 755 /dev/stdin ~${user}/${name}`, text);
  }
  await asAdministrator(`kiseki tenant grant acme --credentials /etc/kiseki/issuer.json --namespace datasets:ro,climate,optics \
    --expires 1d --label first --out /run/site/first.json`);
}, S3_START_MS);
afterAll(cleanUp);

// After a failure, the warnings also show its cause. kiseki run deletes a log only if it has none.
afterEach(async () => {
  const directories = "/run/site/node*.log /var/cache/kiseki/*.log /var/log/kiseki /home/*/.local/state";
  const logs = await slurm.ok(`find ${directories} -type f -exec cat {} + 2> /dev/null || true`);
  expect(logs).toContain('{"level":30,');
  expect(logs.split("\n").filter((line) => /^\{"level":[456]0,|^kiseki: warning/.test(line) && !isOfSlowMachine(line))).toEqual([]);
});

/** The chunk bytes that all nodes have sent and received, and the part of their chunk servers. */
async function carriedBytes(): Promise<{ all: number; byServers: number }> {
  const pages = await Promise.all(NODES.map((n) => slurm.ok(`curl --fail --silent http://127.0.0.${n}:9400/metrics`)));
  const sum = (values: (number | null)[]): number => values.reduce((total: number, value) => total + (value ?? Number.NaN), 0);
  const ofServers = pages.join("\n").match(/(?<=^kiseki_node_chunk_server_carried_bytes_total\S* )\S+/gm) ?? [];
  return { all: sum(pages.map((page) => sampleOf(page, "kiseki_node_carried_bytes_total"))), byServers: sum(ofServers.map(Number)) };
}

/** Waits for `bytes` more than `before`, because chunk servers report their counts with a delay. Returns the new counts. */
async function expectCarried(before: { all: number }, bytes: number): Promise<{ all: number; byServers: number }> {
  await until(async () => (await carriedBytes()).all >= before.all + bytes, `the nodes to carry ${bytes} bytes`);
  const after = await carriedBytes();
  expect(after.all - before.all).toBeWithin(bytes, bytes + EXTRA_BYTES_MAX);
  return after;
}

/** A job that runs train.py. */
class Training {
  readonly user: string;
  readonly project: string;
  readonly id: string;

  constructor({ user, project }: (typeof JOBS)[number], id: string) {
    this.user = user;
    this.project = project;
    this.id = id;
  }

  static async start(job: (typeof JOBS)[number]): Promise<Training> {
    const training = new Training(job, await slurm.submit(job.submit, job.user));
    await training.reach("started");
    return training;
  }

  async reach(step: string): Promise<void> {
    await slurm.until(`test -s ~${this.user}/${this.id}.${step} || test -z "$(squeue --noheader --jobs=${this.id})"`);
    await slurm.ok(`test -s ~${this.user}/${this.id}.${step} || { cat ~${this.user}/slurm-${this.id}.out; false; }`);
  }

  async tell(word: string): Promise<void> {
    await slurm.ok(`touch ~${this.user}/${this.id}.${word}`);
  }

  async cacheStats(): Promise<CacheStats> {
    const stats = `kiseki cache stats --json $(< ${this.id}.started)`;
    return JSON.parse(
      await slurm.asUser(`XDG_RUNTIME_DIR=$(ls -d /var/cache/kiseki/job-${this.id}.run 2> /dev/null || true) ${stats}`, this.user),
    );
  }

  /** The bytes that the reader threads of the job's snapshot mount have sent to the kernel. */
  async bytesByReaders(): Promise<number> {
    const threads = await slurm.ok(`pid=$(pgrep --oldest --full "^[^ ]*kiseki mount-process $(< ~${this.user}/${this.id}.started)$")
      for task in /proc/$pid/task/*; do echo $task/comm $task/io; done | xargs grep -hs -e ^reader$ -e ^wchar || true`);
    return (threads.match(/(?<=^reader\nwchar: )\d+/gm) ?? []).reduce((sum, count) => sum + Number(count), 0);
  }

  /** Lets the job read one measured epoch, and returns the share of its bytes that reader threads have served. */
  async shareOfReaders(): Promise<number> {
    await this.tell("started.seen");
    await slurm.untilTrue(`the reader threads of job ${this.id}`, async () => (await this.bytesByReaders()) > SAMPLE_BYTES);
    await this.tell("served");
    await this.reach("warm");
    const before = await this.bytesByReaders();
    await this.tell("warm.seen");
    await this.reach("read");
    return ((await this.bytesByReaders()) - before) / DATASET_BYTES;
  }
}

test("[GRANT-4, STAGE-9, KEPT-1] the training jobs of two users share a staged snapshot, read it with threads, and save their checkpoints", async () => {
  const imported = await expectCarried({ all: 0 }, DATASET_BYTES);
  s3.meter.reset();
  const [first, second, own] = JOBS;
  const jobs = await Promise.all([first, own].map(Training.start));
  const staged = await expectCarried(imported, jobs.length * DATASET_BYTES);
  // A mount turns to the owner while the chunk servers are slow to respond.
  expect(staged.byServers - imported.byServers).toBeGreaterThan(DATASET_BYTES);
  const fromStore = s3.meter.bytes("get");
  // The nodes' cache serves the later staging, unless both ask for a chunk at the same moment.
  expect(fromStore).toBeWithin(DATASET_BYTES, jobs.length * DATASET_BYTES + EXTRA_BYTES_MAX);

  jobs.splice(1, 0, await Training.start(second));
  const shares = await Promise.all(jobs.map((job) => job.shareOfReaders()));
  for (const share of shares) expect(share).toBeGreaterThan(READERS_SHARE_MIN);
  // The other user's job has fetched nothing: its Prolog has found the first job's pool, and its mount has read only that.
  await expectCarried(staged, 0);
  const [ofFirst, ofSecond] = await Promise.all(jobs.slice(0, 2).map((job) => job.cacheStats()));
  expect(ofSecond).toMatchObject({
    datasets: [{ path: "/train", state: "complete", keptPool: ofFirst?.datasets[0]?.keptPool ?? "missing" }],
    reads: { misses: 0, bypasses: 0 },
    transport: { tlsBytes: 0 },
  });
  for (const job of jobs) await job.tell("read.seen");
  const results = await Promise.all(jobs.map(({ id, user }) => slurm.result(id, user)));
  // Only the checkpoints have moved since the staging: no epoch has fetched anything.
  await expectCarried(staged, jobs.length * SAVED_BYTES);
  expect(s3.meter.bytes("get")).toBe(fromStore);
  expect(s3.meter.bytes("put")).toBeWithin(jobs.length * SAVED_BYTES, jobs.length * SAVED_BYTES + EXTRA_BYTES_MAX);

  for (const { project } of JOBS.slice(0, 2)) await asAdministrator(`kiseki sync kiseki://${project}/ /run/site/${project}`);
  for (const [i, { id, project }] of jobs.entries()) {
    const saved = await slurm.ok(`sha256sum /run/site/${project}/checkpoint-${id}-* | sed 's/ .*//; s/^/saved /'`);
    const staging = JOBS[i]?.submit.includes("--stage") ? `kiseki: staged /train: ${SAMPLES} files, 21.0 MiB\n` : "";
    const output = results[i]?.output.replace(/^kiseki: staging .*\n/gm, "");
    expect({ ...results[i], output }).toEqual({ state: "COMPLETED", exitCode: "0:0", output: `${staging}epoch ${datasetHash}\n${saved}` });
  }

  const grants = await asAdministrator("kiseki tenant grants acme --ca /run/site/node1/pki --json | grep -v '\"first\"'");
  expect(grants.split("\n").map((line) => JSON.parse(line).revoked)).toEqual(jobs.map(() => true));
  const left = "find /var/cache/kiseki /run/kiseki-slurm -mindepth 1 -maxdepth 1; findmnt --types fuse.kiseki || true";
  expect(await slurm.ok(left)).toBe("/var/cache/kiseki/shared");
  const kept = JSON.parse(await slurm.ok("kiseki stage --status --json --cache-shared /var/cache/kiseki/shared"));
  expect(kept).toMatchObject({ state: "complete", users: [] });
  expect(await slurm.ok(`cat /var/log/kiseki/slurm/job-${jobs[1]?.id}.log`)).toContain(`job-${jobs[1]?.id}.results`);
});
