/**
 * Whether a kept pool can be trusted to be whole. Other users may not change a pool, so a reader that meets a fault only reports it: it
 * writes into the FIFO `<id>.report` beside the pool. That sets the FIFO's mtime and stores nothing. The owner then verifies the pool.
 */
import { chmodSync, constants, createReadStream, existsSync, rmSync, utimesSync } from "node:fs";
import { lstat, open, readdir, utimes, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { mknodAt } from "#ffi/libc/inodes.ts";
import { DirectoryHandle } from "../pool/directory-handle.ts";
import type { Part } from "./kept-record.ts";

export type Health = "intact" | "reported" | "corrupt";

export const REPORT_SUFFIX = ".report";
const CORRUPT_FILE = "corrupt";
const CRC_READ_BYTES = MIB;

/** Creates the FIFO for the pool that is about to get this path. */
export function acceptReports(poolPath: string): void {
  const path = poolPath + REPORT_SUFFIX;
  rmSync(path, { force: true });
  using directory = DirectoryHandle.open(dirname(path));
  mknodAt(directory.fd, basename(path), constants.S_IFIFO, 0);
  utimesSync(path, 0, 0);
  chmodSync(path, 0o666);
}

/** Never rejects. */
export async function reportFault(poolPath: string): Promise<void> {
  try {
    await using fifo = await open(poolPath + REPORT_SUFFIX, constants.O_RDWR | constants.O_NONBLOCK | constants.O_NOFOLLOW);
    await fifo.write("!");
  } catch {
    // The pool was deleted, or its disk is read-only.
  }
}

export function clearReport(poolPath: string): Promise<void> {
  return utimes(poolPath + REPORT_SUFFIX, 0, 0);
}

export function markCorrupt(poolPath: string): Promise<void> {
  return writeFile(join(poolPath, CORRUPT_FILE), "");
}

export function isMarkedCorrupt(poolPath: string): boolean {
  return existsSync(join(poolPath, CORRUPT_FILE));
}

/** It reads no data, and a pool has a pack for each 4 GiB, so the number of the dataset's files does not matter. */
export async function healthOf(poolPath: string, parts: readonly Part[]): Promise<Health> {
  const find = (path: string) => lstat(path).catch(() => null);
  for (const { name, bytes, mtimeMs } of parts) {
    const found = await find(join(poolPath, name));
    if (found?.size !== bytes || found.mtimeMs !== mtimeMs) return "corrupt";
  }
  const [mark, report] = await Promise.all([find(join(poolPath, CORRUPT_FILE)), find(poolPath + REPORT_SUFFIX)]);
  if (mark !== null || report === null) return "corrupt";
  return report.mtimeMs === 0 ? "intact" : "reported";
}

/** Describes the files of a finished pool. */
export async function partsOf(poolPath: string, signal: AbortSignal): Promise<Part[]> {
  const parts: Part[] = [];
  for (const top of ["staging", "files"]) {
    for (const below of await readdir(join(poolPath, top), { recursive: true })) {
      const name = join(top, below);
      const found = await lstat(join(poolPath, name));
      if (!found.isFile()) continue;
      const sum = top === "staging" ? { crc: await crcOf(join(poolPath, name), signal) } : {};
      parts.push({ name, bytes: found.size, mtimeMs: found.mtimeMs, ...sum });
    }
  }
  return parts;
}

/** Reads the parts that have a checksum. @throws the signal's reason, a system error */
export async function matchChecksums(poolPath: string, parts: readonly Part[], signal: AbortSignal): Promise<boolean> {
  for (const { name, crc } of parts) if (crc !== undefined && crc !== (await crcOf(join(poolPath, name), signal))) return false;
  return true;
}

async function crcOf(path: string, signal: AbortSignal): Promise<number> {
  let crc = 0;
  for await (const piece of createReadStream(path, { highWaterMark: CRC_READ_BYTES })) {
    signal.throwIfAborted();
    crc = Bun.hash.crc32(piece, crc);
  }
  return crc;
}
