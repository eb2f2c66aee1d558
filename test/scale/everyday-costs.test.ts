/** The requests and bytes of common patterns. A request costs almost nothing on the loopback, so the benchmarks would hide a rise. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { release } from "node:os";
import { MIB } from "#common/protocol/limits.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, TestNode } from "../support/harness.ts";
import { scrape } from "../support/monitoring/metrics.ts";
import { type JobMount, JobMounts, MOUNT_KINDS } from "../support/mount/kinds.ts";
import { DelayRelay } from "../support/node/delay-relay.ts";
import { py } from "../support/posix/posix.ts";

const MOUNTS = 4;
/** Linux 6.18 splits the reads of an ordinary user's mount at its read-ahead, which only root can raise. Linux 7.3 does not. */
const SPLITS_USERS_READS = Bun.semver.order(release().split("-")[0], "7.3.0") < 0;
/** Timers and connections cause these requests. */
const PERIODIC = "hello|ping|nodeTime|keyList|namespaceList|policy|credit|namespaceCredit";

/** Each pattern has a directory of its own, which is `here` on the first mount and `there` on the second. */
const PRELUDE = py`
  import concurrent.futures, os, random, subprocess, sys, time
  LOCAL, *MOUNTS = sys.argv[1:]
  here, there = MOUNTS[:2]
  content = lambda seed, size: random.Random(f"{LOCAL} {seed}").randbytes(size)
  sh = lambda command: subprocess.run(command, shell=True, check=True, stdout=subprocess.DEVNULL)
  def get(path):
      with open(path, "rb") as file: return file.read()
  def put(path, data=b"x"):
      with open(path, "wb") as file: file.write(data)
  def fill(directory, count, size):
      os.makedirs(directory, exist_ok=True)
      for i in range(count): put(f"{directory}/{i}", content(i, size))
  def put_at(path, data, offsets, size, flags=0):
      file = os.open(path, os.O_WRONLY | os.O_CREAT | flags)
      for at in offsets: os.pwrite(file, data[at:at + size], at)
      os.close(file)
  sparse = lambda path: put_at(path, content("grid", 1500 << 15), range(0, 1500 << 15, 1 << 15), 4096)
  def interleave(path, mib, steps=1):
      array = mib << 16
      rows = [number * array + at for at in range(0, array, 16 << 10) for number in range(16)]
      data, each = content("fields", mib << 20), len(rows) // steps
      for step in range(steps): put_at(path, data, rows[step * each:][:each], 16 << 10)
`;

interface Pattern {
  readonly prepare?: string;
  /** A file in `here` that kiseki compact rewrites after `prepare`. */
  readonly compacts?: string;
  readonly work: string;
  /** The limits on the node's requests, on the uploads and commits among them, and on the traffic. */
  readonly atMost: { requests?: number; uploads?: number; commits?: number; mib?: number };
  /** Replaces that limit where the kernel splits a large read into requests of 128 KiB. */
  readonly requestsIfSplit?: number;
}

/** Another mount keeps rewriting files in the directory, and this one follows them. */
function besideStatusFiles(count: number): Pattern {
  return {
    prepare: py`
      fill(here, 200 + ${count}, 20_000); os.listdir(there)
      for i in range(200): get(f"{here}/{i}")
      for step in range(12):
          for i in range(200, 200 + ${count}): put(f"{there}/{i}", b"%d" % step)
          for i in range(200, 200 + ${count}): assert get(f"{here}/{i}") == b"%d" % step
      put(f"{there}/200", b"done")
    `,
    work: 'assert get(f"{here}/200") == b"done"\nfor i in range(200): assert get(f"{here}/{i}") == content(i, 20_000)',
    atMost: { requests: 19, mib: 1 },
  };
}

const PATTERNS: Record<string, Pattern> = {
  "reading 5 of 300 inputs of 300 KB": {
    prepare: "fill(here, 300, 300_000)",
    work: 'for i in range(295, 300): assert get(f"{there}/{i}") == content(i, 300_000); time.sleep(0.2)',
    atMost: { mib: 14 },
  },
  "saving 80 results from 4 mounts in one directory, by a test, a write and a rename": {
    work: py`
      def save(rank, i):
          path = f"{MOUNTS[rank]}/{rank}.{i}"
          assert not os.path.exists(path); put(f"{path}.tmp"); os.rename(f"{path}.tmp", path)
      list(concurrent.futures.ThreadPoolExecutor(4).map(lambda rank: [save(rank, i) for i in range(3)], range(4)))
      # Only the first saves collide. A collision costs more requests, and a busy machine would cause further ones.
      for i in range(3, 20):
          for rank in range(4): time.sleep(0.05); save(rank, i)
    `,
    atMost: { requests: 12 * 80 },
  },
  "creating the logs of 24 tasks on two mounts in turn, among 2,000 files": {
    prepare: "fill(here, 2000, 0)",
    work: py`
      for i in range(24):
          for kind in "out", "err": put(f"{MOUNTS[i % 2]}/{i}.{kind}")
          time.sleep(0.1)
    `,
    atMost: { mib: 2 },
  },
  "copying 600 files of 8 KB within a mount": {
    prepare: 'fill(f"{here}/code", 600, 8000)',
    work: 'sh(f"cp -r {there}/code {there}/copy"); assert all(get(f"{there}/copy/{i}") == content(i, 8000) for i in range(600))',
    atMost: { requests: 150 },
  },
  "copying a file with 1,500 holes out of a mount": {
    prepare: 'sparse(f"{here}/grid"); sparse(f"{LOCAL}/grid")',
    work: 'sh(f"cp {there}/grid {LOCAL}/copy && cmp {LOCAL}/grid {LOCAL}/copy")',
    atMost: { requests: 400, mib: 15 },
  },
  "copying it into a mount, and punching each hole": {
    prepare: 'sparse(f"{LOCAL}/grid")',
    work: 'sh(f"cp --sparse=always {LOCAL}/grid {here}/grid && cmp {LOCAL}/grid {here}/grid")',
    atMost: { requests: 100, mib: 15 },
  },
  "writing a block on each of 4 mounts after each of 20 extensions": {
    work: py`
      files, data = [os.open(f"{mount}/output", os.O_RDWR | os.O_CREAT) for mount in MOUNTS], content("blocks", 80 << 16)
      for at in range(0, 80, 4):
          os.ftruncate(files[0], at + 4 << 16)
          for rank, file in enumerate(files): os.pwrite(file, data[at + rank << 16:][:1 << 16], at + rank << 16)
      for file in files: os.close(file)
      assert get(f"{here}/output") == data
    `,
    atMost: { uploads: 20 },
  },
  "reading 64 MiB that were written as rows of 16 arrays": {
    prepare: 'interleave(f"{here}/fields", 64)',
    work: 'assert get(f"{there}/fields") == content("fields", 64 << 20)',
    atMost: { requests: 200, mib: 70 },
  },
  "reading 32 MiB of such rows that were flushed at each step, after kiseki compact": {
    prepare: 'interleave(f"{here}/fields", 32, 128)',
    compacts: "fields",
    work: 'assert get(f"{there}/fields") == content("fields", 32 << 20)',
    atMost: { requests: 30, mib: 35 },
  },
  "writing 2,048 pages in random order": {
    work: 'put_at(f"{here}/pages", content("pages", 8 << 20), random.Random(1).sample(range(0, 8 << 20, 4096), 2048), 4096)',
    atMost: { uploads: 4 },
  },
  "deleting 1,000 files that another mount has created": {
    prepare: 'fill(f"{here}/output", 1000, 1)',
    work: 'sh(f"rm -r {there}/output"); assert os.listdir(here) == []',
    atMost: { requests: 150 },
  },
  "rewriting 300 outputs that another mount has created": {
    prepare: "fill(here, 300, 1000)",
    work: 'fill(there, 300, 2000); assert get(f"{there}/299") == content(299, 2000)',
    atMost: { requests: 150 },
  },
  ...Object.fromEntries([2, 30].map((count) => [`reading 200 cached outputs beside ${count} status files`, besideStatusFiles(count)])),
  "changing the modes of 1,500 files, of which another mount then reads every tenth": {
    prepare: 'fill(here, 1500, 100); sh(f"ls -l {there}")\nfor i in range(1500): get(f"{here}/{i}")',
    work: py`
      for i, name in enumerate(os.listdir(there)):
          os.chmod(f"{there}/{name}", 0o600)
          if i == 4: time.sleep(0.6)
          if i % 10 == 0: assert get(f"{here}/{name}") == content(int(name), 100)
    `,
    atMost: { requests: 700 },
  },
  "saving 200 pictures of 110 KB": {
    // The other mounts have just synced `here`, so the node lets nobody buffer changes in that directory for a second.
    work: 'os.mkdir(f"{here}/new")\nfor i in range(200): put(f"{here}/new/{i}", content(i, 110_000)); time.sleep(0.005)',
    atMost: { commits: 60 },
  },
  "reading 3 clips of 1 MiB from a video, in pieces of 32 KiB": {
    prepare: 'put(f"{here}/video", content("video", 64 << 20))',
    work: py`
      data, file = content("video", 64 << 20), os.open(f"{there}/video", os.O_RDONLY)
      for start in 0, 45, 5, 25:
          for at in range(start << 20, start + 1 << 20, 32 << 10) if start else [0]:
              assert os.pread(file, 32 << 10, at) == data[at:at + (32 << 10)]
          time.sleep(0.2)
    `,
    atMost: { mib: 18 },
  },
  "reading one member of 1 MiB from each of 4 archives": {
    prepare: "fill(here, 4, 40 << 20)",
    work: py`
      for i in range(4):
          at = (5 << 20) + 512
          assert os.pread(os.open(f"{there}/{i}", os.O_RDONLY), 1 << 20, at) == content(i, 40 << 20)[at:at + (1 << 20)]
    `,
    atMost: { mib: 24 },
  },
  "appending 100 lines to an earlier job's log, and rewriting its status file 100 times": {
    prepare: 'put(f"{here}/log", b""); put(f"{here}/status")',
    work: py`
      # The node lets nobody buffer changes of a file for a second after it has changed hands.
      put(f"{there}/log", b""); put(f"{there}/status"); time.sleep(1.5)
      for step in range(100):
          with open(f"{there}/log", "ab") as log: log.write(b".")
      for step in range(100): put(f"{there}/status", b"%d" % step)
      assert (get(f"{here}/log"), get(f"{here}/status")) == (100 * b".", b"99")
    `,
    atMost: { commits: 50 },
  },
  "taking the first of 9,000 jobs on two mounts in turn, six times": {
    prepare: "fill(here, 9000, 0)",
    work: py`
      for turn in range(6):
          with os.scandir(MOUNTS[turn % 2]) as jobs: job = next(jobs).path
          os.unlink(job)
    `,
    atMost: { mib: 4 },
  },
  "renaming each of 5,000 files while listing them": {
    prepare: "fill(here, 5000, 0)",
    work: py`
      for job in os.scandir(there): assert "." not in job.name; os.rename(job.path, f"{job.path}.done")
      assert sum(name.endswith(".done") for name in os.listdir(there)) == 5000
    `,
    atMost: { requests: 300 },
  },
  "reading 64 MiB after the headers of 120 other files": {
    prepare: py`
      put(f"{here}/weights", content("weights", 64 << 20)); fill(here, 120, 100)
      for i in range(120):
          os.truncate(f"{here}/{i}", 5 << 20)
          with open(f"{there}/{i}", "rb", 128 << 10) as file: assert file.read(100) == content(i, 100)
    `,
    work: 'assert get(f"{there}/weights") == content("weights", 64 << 20)',
    atMost: { requests: 64 },
  },
  "reading 8 columns of 4 MiB after a table's footer": {
    prepare: 'put(f"{here}/table", content("table", 100 << 20))',
    work: py`
      data, file, column = content("table", 100 << 20), os.open(f"{MOUNTS[2]}/table", os.O_RDONLY), (4 << 20) + 1234
      os.pread(file, 64 << 10, len(data) - (64 << 10))
      for at in [group * 3 * column + 4 for group in (3, 0, 5, 1, 7, 4, 2, 6)]: assert os.pread(file, column, at) == data[at:at + column]
    `,
    atMost: { requests: 44, mib: 54 },
    requestsIfSplit: 200,
  },
};

async function costsSoFar(metricsPort: number, relay: DelayRelay): Promise<Required<Pattern["atMost"]>> {
  const metrics = await scrape(metricsPort);
  const sumOf = (operations: string): number =>
    metrics
      .matchAll(new RegExp(`^kiseki_node_request_duration_seconds_count\\{tenant="t",operation="${operations}"\\} (.+)$`, "gm"))
      .reduce((sum, [, value]) => sum + Number(value), 0);
  return {
    requests: sumOf(`(?!(?:${PERIODIC})")\\w+`),
    uploads: sumOf("chunkPut"),
    commits: sumOf("commit"),
    mib: relay.carriedBytes / MIB,
  };
}

describe.each(MOUNT_KINDS)("on mounts of the kind %s", (kind) => {
  let relay: DelayRelay;
  let metricsPort: number;
  let job: JobMounts;
  const mounts: JobMount[] = [];

  beforeAll(async () => {
    metricsPort = await freePort();
    const node = await TestNode.start({ args: ["--http", `127.0.0.1:${metricsPort}`] });
    relay = await DelayRelay.open(node.addr);
    job = await JobMounts.prepare(kind, node);
    while (mounts.length < MOUNTS) mounts.push(await job.mount(relay.addr, ["--cache-l2-max", "0"]));
  });
  afterAll(cleanUp);

  test.each(Object.entries(PATTERNS))("%s stays within its bounds", async (_, pattern) => {
    const { prepare = "", compacts, work, requestsIfSplit } = pattern;
    const isSplit = kind === "user" && SPLITS_USERS_READS && requestsIfSplit !== undefined;
    const atMost = { ...pattern.atMost, ...(isSplit && { requests: requestsIfSplit }) };
    const name = `${Bun.hash(work)}${prepare.length}`;
    const directories = [job.account.home, ...mounts.map(({ path }) => path)].map((top) => `${top}/${name}`);
    const run = (code: string): Promise<string> =>
      job.account.runOk("python3", "-c", `${PRELUDE}\n${code}\nfor mount in MOUNTS: os.fsync(os.open(mount, os.O_RDONLY))`, ...directories);
    await run(`os.mkdir(LOCAL); os.mkdir(here)\n${prepare}`);
    if (compacts !== undefined) await mounts[0].kiseki("compact", `${mounts[0].path}/${name}/${compacts}`);
    const before = await costsSoFar(metricsPort, relay);
    await run(work);
    const after = await costsSoFar(metricsPort, relay);
    for (const [cost, limit] of Object.entries(atMost)) expect(after[cost] - before[cost], cost).toBeWithin(Number.MIN_VALUE, limit);
  });
});
