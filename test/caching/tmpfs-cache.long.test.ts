/** Jobs with a memory limit and a cache_dir on tmpfs, whose pages count against that limit. */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { mountArguments, mountpoint } from "../support/cli.ts";
import { allowWarnings, cleanUp, KISEKI, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { JobGroup } from "../support/mount/client-memory.ts";

setDefaultTimeout(600_000);

const LONG = { timeoutMs: 300_000 };
const JOB_MEMORY = "512M";
/** A quarter of what a client with 64 MiB of L1 leaves of JOB_MEMORY. */
const L2_BYTES = 74 * 2 ** 20;
const CHECKSUM = "cat big/* | cksum";

const cacheDir = mkdtempSync("/dev/shm/kiseki-test-cache-");
let options: string[];
let checksum: string;

beforeAll(async () => {
  const remove = () => rmSync(cacheDir, { recursive: true, force: true });
  onCleanUp({ end: remove, endNow: remove });
  const node = await TestNode.start();
  options = [...(await mountArguments(node)), "--cache-dir", cacheDir, "--cache-l1-max", "64M"];
  await using mount = await TestMount.mount(node);
  const fill = "mkdir big medium; for i in $(seq 20); do head -c 32M /dev/urandom > big/$i; done; cp big/[1-3] medium";
  checksum = await runOk("sh", ["-ec", `${fill}; ${CHECKSUM}`], { cwd: mount.path, ...LONG });
  await mount.unmount();
});
afterAll(cleanUp);

const inJob = ({ via: [program, ...before] }: JobGroup, ...args: string[]) => run(program, [...before, KISEKI, ...args], LONG);

function runJob(job: JobGroup, script: string, ...more: string[]) {
  const path = mountpoint();
  return inJob(job, "run", path, ...options, ...more, "--", "sh", "-ec", `cd ${path}; ${script}`, KISEKI);
}

test.each(["organic", "pinned"])("a job reads more than its memory twice, in %s mode", async (mode) => {
  using job = new JobGroup(JOB_MEMORY);
  const { status, stdout } = await runJob(job, `${CHECKSUM}; ${CHECKSUM}; "$0" cache stats --json .`, "--cache-mode", mode);
  expect({ status, oomKills: job.oomKills }).toEqual({ status: 0, oomKills: 0 });
  expect(stdout).toStartWith(checksum + checksum);
  const { l2 } = JSON.parse(stdout.slice(2 * checksum.length));
  expect(l2.maxBytes).toBe(L2_BYTES);
  expect(l2.bytes).toBeGreaterThan(0);
});

test("a mount and a daemon refuse to stage more than the job can hold", async () => {
  using job = new JobGroup(JOB_MEMORY);
  const refusal = { status: 1, stderr: expect.stringMatching(`CacheCapacityExceeded.* of ${L2_BYTES} bytes`) };
  expect(await runJob(job, '"$0" stage --dataset "$PWD/big"')).toMatchObject(refusal);
  expect(await inJob(job, "stage", "--daemon", "--dataset", "/big", ...options.slice(0, -2))).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("CacheCapacityExceeded"),
  });
  expect(job.oomKills).toBe(0);
});

test("a job adopts a larger pool that was staged outside its cgroup", async () => {
  using job = new JobGroup(JOB_MEMORY);
  const pool = (await runOk(KISEKI, ["stage", "--daemon", "--dataset", "/medium", ...options.slice(0, -2)], LONG)).trim();
  const { stdout } = await runJob(job, 'cmp medium/3 big/3; "$0" cache stats --json .', "-o", `pool_id=${pool}`);
  expect(JSON.parse(stdout).l2.pinnedBytes).toBeGreaterThanOrEqual(96 * 2 ** 20);
});

test("an explicit cache_l2_max stays, with a warning; doctor shows the default, also for an overlay on tmpfs", async () => {
  allowWarnings("does not fit the cgroup's memory limit");
  using job = new JobGroup(JOB_MEMORY);
  const { stdout, stderr } = await runJob(job, '"$0" cache stats --json .', "--cache-l2-max", "1G");
  expect(JSON.parse(stdout).l2.maxBytes).toBe(2 ** 30);
  expect(stderr).toContain("is on tmpfs, and cache_l2_max=1G does not fit the cgroup's memory limit of 512M");
  const diagnosis = /^cache directory could be better: .* on tmpfs, the cache takes memory; .* at most 63(\.0)? MiB$/m;
  expect((await inJob(job, "doctor", "--cache-dir", cacheDir)).stdout).toMatch(diagnosis);
  const overlay = `mount -t tmpfs none "$1"; cd "$1"; mkdir l u w root; mount -t overlay none -o "lowerdir=l,upperdir=$1/u,workdir=$1/w" root`;
  const doctor = ["unshare", "-m", "sh", "-ec", `${overlay}; "$0" doctor --cache-dir root/cache`, KISEKI, tempDirectory("overlay-")];
  expect(await runOk(job.via[0], [...job.via.slice(1), ...doctor])).toMatch(diagnosis);
});
