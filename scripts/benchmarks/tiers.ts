/**
 * Compares the client's cache, on a mount from dist/kiseki, with the local filesystem: disk cache hits, staged files through FUSE
 * passthrough, small staged files, the cost of a miss, and staging speed. `scripts/bench` runs it. Needs root.
 *
 *     bun scripts/benchmarks/tiers.ts WORK ADDRESS CREDENTIALS [--size MIB] [--files N] [--reps N]
 *
 * WORK is a directory on the disk to measure. "Cold" means that the page cache was dropped, so every byte comes from the disk.
 */
import { spawnSync } from "node:child_process";
import { closeSync, copyFileSync, fsyncSync, mkdirSync, openSync, readdirSync, readSync, rmSync, writeFileSync, writeSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { median } from "./median.ts";

const MIB = 2 ** 20;
const KISEKI = join(import.meta.dir, "../../dist/kiseki");
const SMALL_BYTES = 4096;
const FILES_PER_DIRECTORY = 500;
const RANDOM_READS = 4_000;
/** Reads from memory take microseconds, so warm runs read more. */
const WARM_RANDOM_READS = 400_000;
const WARM_PASSES = 8;
/** Multiplies the number of runs. A miss should cost only a few percent, which is also the noise between two runs. */
const MISS_RUNS = 3;
const PARALLEL_READERS = 4;
/** The longest wait for insertion into the disk cache, which continues in the background. */
const SETTLE_MAX_MS = 60_000;
/** More than a mount's default memory cache holds. */
const FILL_BYTES = 320 * MIB;
const SETTLE_POLL_MS = 100;
/** The limit of one getRandomValues call. */
const RANDOM_BYTES_MAX = 65_536;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    size: { type: "string", default: "1024" },
    files: { type: "string", default: "10000" },
    reps: { type: "string", default: "5" },
  },
});
const [work, address, credentials] = positionals;
if (work === undefined || address === undefined || credentials === undefined) throw new Error("usage: tiers.ts WORK ADDRESS CREDENTIALS");
const bigBytes = Number(values.size) * MIB;
const fileCount = Number(values.files);
const reps = Number(values.reps);
const mountpoint = join(work, "cache-mnt");
const cacheDir = join(work, "cache");
const local = join(work, "cache-local");
/** The same large file on the mount and on the local filesystem. */
const ours = join(mountpoint, "big/big");
const theirs = join(local, "big");
/** A second file on the mount. */
const other = join(mountpoint, "fill/fill");
const connection = ["--data-addr", address, "--tenant", "bench", "--credentials", credentials, "--cache-dir", cacheDir];

function kiseki(...args: string[]): string {
  const { status, stdout, stderr } = spawnSync(KISEKI, args, { encoding: "utf8" });
  if (status !== 0) throw new Error(`kiseki ${args.join(" ")}: exit status ${status}: ${stderr}`);
  return stdout;
}

function mount(...options: string[]): void {
  kiseki("mount", mountpoint, ...connection, "--log-file", join(work as string, "cache-mount.log"), ...options);
}

function umount(): void {
  kiseki("umount", mountpoint);
}

function dropCaches(): void {
  spawnSync("sync");
  writeFileSync("/proc/sys/vm/drop_caches", "3");
}

const buffer = Buffer.alloc(MIB);

function readAll(path: string): number {
  const fd = openSync(path, "r");
  let total = 0;
  for (let got = readSync(fd, buffer); got > 0; got = readSync(fd, buffer)) total += got;
  closeSync(fd);
  return total;
}

/** The duration of `body` in seconds. */
function timed(body: () => void): number {
  const from = performance.now();
  body();
  return (performance.now() - from) / 1_000;
}

/** One side of a comparison: the setup before each run, and the run, which returns its measurement. */
interface Side {
  readonly prepare: () => void;
  readonly run: () => number;
}

/** Alternates between both sides, because a machine's speed drifts within minutes, and prints their medians. */
function compare(what: string, unit: string, ours: Side, beside: string, theirs: Side, goal: string, runs: number = reps): void {
  const figures: { ours: number[]; theirs: number[] } = { ours: [], theirs: [] };
  for (let i = 0; i < runs; i++) {
    ours.prepare();
    figures.ours.push(ours.run());
    theirs.prepare();
    figures.theirs.push(theirs.run());
  }
  const [mine, other] = [median(figures.ours), median(figures.theirs)];
  const cells = [what, unit, round(mine), `${beside} ${round(other)}`, `${((100 * mine) / other).toFixed(0)} %`, goal];
  console.log(`| ${cells.join(" | ")} |`);
}

function round(figure: number): string {
  return Math.round(figure).toLocaleString("en");
}

/** Measures with the page cache dropped. warm() measures with the path cached. */
function cold(run: () => number): Side {
  return { prepare: dropCaches, run };
}

function warm(path: string, run: () => number): Side {
  return { prepare: () => void readAll(path), run };
}

const sequentialRate = (path: string, passes = 1): number => {
  let bytes = 0;
  const seconds = timed(() => {
    for (let i = 0; i < passes; i++) bytes += readAll(path);
  });
  if (bytes !== bigBytes * passes) throw new Error(`${path}: expected ${passes} times ${bigBytes} bytes, got ${bytes}`);
  return bytes / MIB / seconds;
};

/** 4 KiB reads per second. The random offsets are the same in every run, and in distinct blocks if the file has enough. */
const randomRate = (path: string, reads = RANDOM_READS): number => {
  const fd = openSync(path, "r");
  const pages = bigBytes / SMALL_BYTES;
  let place = 12_345;
  const seconds = timed(() => {
    for (let i = 0; i < reads; i++) {
      place = (Math.imul(place, 1_103_515_245) + 12_345) >>> 0;
      readSync(fd, buffer, 0, SMALL_BYTES, (place % pages) * SMALL_BYTES);
    }
  });
  closeSync(fd);
  return reads / seconds;
};

function smallFiles(root: string): string[] {
  return readdirSync(root)
    .toSorted()
    .flatMap((directory) =>
      readdirSync(join(root, directory))
        .toSorted()
        .map((name) => join(root, directory, name)),
    );
}

const smallRate = (paths: readonly string[]): number => {
  const seconds = timed(() => {
    for (const path of paths) {
      const fd = openSync(path, "r");
      if (readSync(fd, buffer, 0, MIB, null) !== SMALL_BYTES) throw new Error(`${path}: short`);
      closeSync(fd);
    }
  });
  return paths.length / seconds;
};

function makeFiles(): void {
  for (const directory of [mountpoint, local]) mkdirSync(directory, { recursive: true });
  const big = openSync(theirs, "w");
  for (let done = 0; done < bigBytes; done += MIB) writeSync(big, randomMib());
  fsyncSync(big);
  closeSync(big);
  for (let i = 0; i < fileCount; i++) {
    const directory = join(local, "small", `d${Math.floor(i / FILES_PER_DIRECTORY)}`);
    if (i % FILES_PER_DIRECTORY === 0) mkdirSync(directory, { recursive: true });
    writeFileSync(join(directory, `f${i}`), crypto.getRandomValues(new Uint8Array(SMALL_BYTES)));
  }
  mount("--cache-mode", "bypass");
  for (const directory of ["big", "fill"]) mkdirSync(join(mountpoint, directory));
  copyFileSync(theirs, ours);
  const fill = openSync(other, "w");
  for (let done = 0; done < FILL_BYTES; done += MIB) writeSync(fill, randomMib());
  closeSync(fill);
  const copied = spawnSync("cp", ["-r", join(local, "small"), mountpoint]);
  if (copied.status !== 0) throw new Error(`cp: ${copied.stderr}`);
  umount();
}

/** All pages differ, so nothing is deduplicated. */
function randomMib(): Buffer {
  for (let at = 0; at < MIB; at += RANDOM_BYTES_MAX) crypto.getRandomValues(buffer.subarray(at, at + RANDOM_BYTES_MAX));
  return buffer;
}

function l2Bytes(): number {
  const stats = JSON.parse(kiseki("cache", "stats", mountpoint, "--json")) as { l2: { bytes: number } | null };
  return stats.l2?.bytes ?? 0;
}

async function diskHits(): Promise<void> {
  mount("--cache-l1-max", "64M", "--meta-ttl-ms", "600000");
  const until = performance.now() + SETTLE_MAX_MS;
  // The next pass inserts the blocks that a full queue dropped.
  for (let stored = 0; stored < bigBytes && performance.now() < until; stored = l2Bytes()) {
    dropCaches();
    readAll(ours);
    await Bun.sleep(500);
  }
  const pair = (what: string, unit: string, measure: (path: string) => number, goal: string): void =>
    compare(
      what,
      unit,
      cold(() => measure(ours)),
      "local file",
      cold(() => measure(theirs)),
      goal,
    );
  pair("disk cache hit, one stream, cold", "MiB/s", sequentialRate, "1,126 or 70 %");
  pair("disk cache hit, random 4 KiB, cold", "reads/s", randomRate, "");
  umount();
}

/**
 * Brings the mount to a steady state, with a full memory cache and a populated disk cache. The first use of memory faults it in from the
 * hypervisor. That takes 25 to 500 ms for 256 MiB on this kind of machine, more than the effect to be measured.
 */
function fillMemory(): void {
  readAll(other);
  const until = performance.now() + SETTLE_MAX_MS;
  for (let before = -1, now = l2Bytes(); now !== before && performance.now() < until; now = l2Bytes()) {
    before = now;
    Bun.sleepSync(SETTLE_POLL_MS);
  }
}

function misses(): void {
  const miss = (mode: string, measure: (path: string) => number): Side => ({
    prepare: () => {
      mount("--cache-mode", mode);
      readdirSync(join(mountpoint, "big"));
      fillMemory();
      dropCaches();
    },
    run: () => {
      const rate = measure(ours);
      umount();
      return rate;
    },
  });
  const pair = (what: string, unit: string, measure: (path: string) => number): void =>
    compare(what, unit, miss("organic", measure), "bypass", miss("bypass", measure), "90 %", MISS_RUNS * reps);
  pair("miss, random 4 KiB", "reads/s", randomRate);
  pair("miss, one stream", "MiB/s", sequentialRate);
  mount("--cache-mode", "bypass");
  rmSync(other);
  umount();
}

/** The baseline for staging: several processes read everything concurrently. */
function readInParallel(): void {
  const list = [ours, ...smallFiles(join(mountpoint, "small"))];
  const command = `xargs -0 -P ${PARALLEL_READERS} -n 200 cat > /dev/null`;
  const { status } = spawnSync("sh", ["-c", command], { input: list.join("\0") });
  if (status !== 0) throw new Error("cat failed");
}

/** Returns the id of a fully staged pool. */
function staging(): string {
  const totalMib = (bigBytes + fileCount * SMALL_BYTES) / MIB;
  let pool = "";
  const stage: Side = {
    prepare: () => {
      if (pool !== "") kiseki("stage", "--release-all", "--pool", pool, "--cache-dir", cacheDir);
      dropCaches();
    },
    run: () => {
      const seconds = timed(() => {
        pool = kiseki("stage", "--dataset", "/", "--daemon", ...connection).trim();
      });
      return totalMib / seconds;
    },
  };
  const read: Side = {
    prepare: () => {
      mount("--cache-mode", "bypass");
      dropCaches();
    },
    run: () => {
      const seconds = timed(readInParallel);
      umount();
      return totalMib / seconds;
    },
  };
  compare(
    `staging ${fileCount.toLocaleString("en")} small files and a large one`,
    "MiB/s",
    stage,
    `${PARALLEL_READERS} x cat`,
    read,
    "80 %",
  );
  return pool;
}

function staged(pool: string): void {
  mount("-o", `pool_id=${pool}`);
  type Measure = (path: string, times?: number) => number;
  const pair = (what: string, unit: string, measure: Measure, warmTimes: number): void => {
    const side = (path: string): Side => cold(() => measure(path));
    const warmSide = (path: string): Side => warm(path, () => measure(path, warmTimes));
    compare(`${what}, cold`, unit, side(ours), "local file", side(theirs), "95 %");
    compare(`${what}, warm`, unit, warmSide(ours), "local file", warmSide(theirs), "95 %");
  };
  pair("staged file, one stream", "MiB/s", sequentialRate, WARM_PASSES);
  pair("staged file, random 4 KiB", "reads/s", randomRate, WARM_RANDOM_READS);
  const [mine, others] = [smallFiles(join(mountpoint, "small")), smallFiles(join(local, "small"))];
  const what = "small staged files, open+read+close, cold";
  compare(
    what,
    "files/s",
    cold(() => smallRate(mine)),
    "local files",
    cold(() => smallRate(others)),
    "60 %",
  );
  umount();
}

try {
  makeFiles();
  console.log("| what | unit | kiseki | beside | ratio | goal |\n|---|---|---:|---|---:|---|");
  await diskHits();
  misses();
  staged(staging());
} finally {
  spawnSync(KISEKI, ["umount", mountpoint]);
  for (const directory of [local, cacheDir]) rmSync(directory, { recursive: true, force: true });
}
