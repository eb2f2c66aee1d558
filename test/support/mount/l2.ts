/** Helpers to inspect a mount's L2, and to force reads to come from it. */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { ControlClient } from "#client/control/client.ts";
import type { CacheStats } from "#client/control/stats.ts";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { kiseki } from "../cli.ts";
import { DEADLINE_MS, until } from "../deadline.ts";
import type { TestNode } from "../node/test-node.ts";
import { tempDirectory } from "../resources.ts";
import { runOk } from "../run.ts";
import { TestMount } from "./test-mount.ts";

const SETTLE_POLL_MS = 150;

export const MIB = 1024 * 1024;
/** A mount's arguments for a pool that is not encrypted. */
export const PLAINTEXT_POOL = ["-o", "cache_encryption=off"];
/** For test.each: the two forms of a pool, with a mount's arguments. */
export const POOL_FORMS: [string, string[]][] = [
  ["encrypted", []],
  ["plaintext", PLAINTEXT_POOL],
];

/** Writes a file of random bytes to the root of the node's namespace. Returns the path of a copy outside any mount. */
export async function storeFile(node: TestNode, name: string, sizeMib: number): Promise<string> {
  const copy = join(tempDirectory("expected-"), name);
  await runOk("dd", ["if=/dev/urandom", `of=${copy}`, "bs=1M", `count=${sizeMib}`, "status=none"]);
  const writer = await TestMount.mount(node, { args: ["--cache-mode", "bypass"] });
  // Tests count the file's chunks, so no background flush may split one.
  await runOk("dd", [`if=${copy}`, `of=${join(writer.path, name)}`, "bs=4M", "oflag=sync", "status=none"]);
  await writer.unmount();
  return copy;
}

export async function cacheStats(mount: TestMount): Promise<CacheStats> {
  const { status, stdout, stderr } = await kiseki(["cache", "stats", mount.path, "--json"]);
  if (status !== 0) throw new Error(`kiseki cache stats: ${stderr}`);
  return JSON.parse(stdout) as CacheStats;
}

/** The mount must have an L2. */
export async function l2Stats(mount: TestMount): Promise<NonNullable<CacheStats["l2"]>> {
  const { l2 } = await cacheStats(mount);
  if (l2 === null) throw new Error("the mount has no disk cache");
  return l2;
}

/** Pauses, and then asks the mount directly. A command for each poll would keep a core busy. */
async function nextStats(mount: TestMount): Promise<CacheStats> {
  await Bun.sleep(SETTLE_POLL_MS);
  return (await new ControlClient(findRuntimeEntry(mount.path)?.control ?? "").stats()) as CacheStats;
}

/** Waits until the statistics satisfy `reached`. */
export async function untilStats(mount: TestMount, reached: (stats: CacheStats) => boolean): Promise<CacheStats> {
  const deadline = performance.now() + DEADLINE_MS;
  for (;;) {
    const stats = await nextStats(mount);
    if (reached(stats)) return stats;
    if (performance.now() > deadline) throw new Error(`statistics never came true: ${JSON.stringify({ ...stats, latency: null })}`);
  }
}

/** Waits until no L2 write is in progress. */
export async function untilIdle(mount: TestMount): Promise<CacheStats> {
  let last = await nextStats(mount);
  return await untilStats(mount, (stats) => {
    const same = stats.l2?.insertions === last.l2?.insertions && stats.l2?.bytes === last.l2?.bytes;
    last = stats;
    return same && (stats.l2?.queued ?? 0) === 0;
  });
}

/** The directory of the mount's pool. */
export function poolDirectory(mount: TestMount): string {
  const tenant = join(mount.cacheDir, "t");
  const pools = existsSync(tenant) ? readdirSync(tenant).filter((name) => /^[0-9a-f]{32}$/.test(name)) : [];
  if (pools.length !== 1) throw new Error(`expected one pool, found ${pools.length}`);
  return join(tenant, pools[0] as string);
}

/** The files below a directory, sorted by path. */
export function filesBelow(directory: string): string[] {
  if (!existsSync(directory)) return [];
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map(({ parentPath, name }) => join(parentPath, name))
    .sort();
}

export function chunkFiles(mount: TestMount): string[] {
  return filesBelow(join(poolDirectory(mount), "chunks"));
}

/** Drops a file's pages from the page cache. */
async function dropPages(file: string): Promise<void> {
  await runOk("dd", [`if=${file}`, "iflag=nocache", "count=0", "status=none"]);
}

/** Reads the file again and compares it with `expected`, byte for byte. @throws Error when they differ */
export async function expectSameBytes(file: string, expected: string): Promise<void> {
  await dropPages(file);
  await runOk("cmp", [file, expected]);
}

/**
 * Reads a file that exceeds L1 until L2 has `l2Bytes`, and L1 nothing. That takes several passes, because L2 skips blocks that arrive too
 * fast.
 */
export async function fillL2(mount: TestMount, file: string, expected: string, l2Bytes: number): Promise<void> {
  await until(async () => {
    await expectSameBytes(file, expected);
    const { l1, l2 } = await untilIdle(mount);
    if (l1.entries === 0) return l2?.bytes === l2Bytes;
    await restartPasses(file);
    return false;
  }, "L2 to have all of the file").catch(async (cause) => {
    throw new Error(`L2 did not fill: ${JSON.stringify({ ...(await cacheStats(mount)), latency: null })}\n${mount.log()}`, { cause });
  });
}

/**
 * If the kernel requests a range twice, as after it has reclaimed read-ahead, the mount takes that for the start of a pass, and of all later
 * ones. The first blocks there are no stream, so they stay in L1, and L2 gets only misses. Requesting the file's start twice undoes that.
 */
async function restartPasses(file: string): Promise<void> {
  for (let i = 0; i < 2; i++) {
    await dropPages(file);
    await runOk("dd", [`if=${file}`, "of=/dev/null", "bs=1M", "count=1", "status=none"]);
  }
}

/** The log lines that contain this text. */
export function logLines(mount: TestMount, text: string): string[] {
  return readFileSync(mount.logFile, "utf8")
    .split("\n")
    .filter((line) => line.includes(text));
}
