/** The timed workloads of `kiseki bench`. */

import { type FileHandle, mkdir, open, readdir, readFile, rename, rm, stat, unlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { forEachConcurrently } from "#common/async/concurrently.ts";

const MIB = 1024 ** 2;
const SMALL_BYTES = 4_096;
/** This block size is typical for sequential I/O. */
const BLOCK_BYTES = 1 * MIB;
/** Concurrent operations on small files. */
const AT_ONCE = 8;
const SYNCS = 20;

export interface Measure {
  readonly what: string;
  readonly unit: "MiB/s" | "/s" | "ms";
  readonly value: number;
}

export interface Work {
  readonly bigBytes: number;
  readonly files: number;
  readonly stop: AbortSignal;
  readonly onMeasure: (measure: Measure) => void;
}

async function timed(work: () => Promise<void>): Promise<number> {
  const begin = performance.now();
  await work();
  return (performance.now() - begin) / 1_000;
}

/** @throws the system's errors, and the reason of `stop` */
export async function measure(directory: string, work: Work): Promise<void> {
  await bigFile(join(directory, "big"), work);
  await syncs(join(directory, "synced"), work);
  await smallFiles(directory, work);
}

async function bigFile(path: string, { bigBytes, stop, onMeasure }: Work): Promise<void> {
  // The data is random, and different in each block, so that nothing is deduplicated.
  const block = Buffer.from(crypto.getRandomValues(new Uint8Array(65_536)));
  const buffer = Buffer.concat(Array.from({ length: BLOCK_BYTES / block.length }, () => block));
  const through = async (flags: string, step: (file: FileHandle, at: number) => Promise<unknown>): Promise<number> =>
    await timed(async () => {
      await using file = await open(path, flags);
      for (let at = 0; at < bigBytes; at += BLOCK_BYTES) {
        stop.throwIfAborted();
        await step(file, at);
      }
      if (flags === "w") await file.sync();
    });
  const rate = (seconds: number): number => bigBytes / MIB / seconds;
  const written = await through("w", (file, at) => {
    for (let part = 0; part < buffer.length; part += block.length) buffer.writeDoubleLE(at + part, part);
    return file.write(buffer, 0, buffer.length, at);
  });
  onMeasure({ what: "write a big file, with fsync", unit: "MiB/s", value: rate(written) });
  const read = await through("r", (file, at) => file.read(buffer, 0, buffer.length, at));
  onMeasure({ what: "read it again", unit: "MiB/s", value: rate(read) });
}

async function syncs(path: string, { stop, onMeasure }: Work): Promise<void> {
  await using file = await open(path, "w");
  const seconds = await timed(async () => {
    for (let i = 0; i < SYNCS; i++) {
      stop.throwIfAborted();
      await file.write("x", i);
      await file.sync();
    }
  });
  onMeasure({ what: "fsync after a small write", unit: "ms", value: (1_000 * seconds) / SYNCS });
}

async function smallFiles(directory: string, { files, stop, onMeasure }: Work): Promise<void> {
  const place = join(directory, "small");
  await mkdir(place);
  const content = Buffer.alloc(SMALL_BYTES, "kiseki");
  const each = async (what: string, step: (path: string, i: number) => Promise<unknown>): Promise<void> => {
    const run = (i: number): Promise<unknown> => {
      stop.throwIfAborted();
      return step(join(place, `file-${i}`), i);
    };
    const seconds = await timed(() => forEachConcurrently(Array(files).keys(), AT_ONCE, run));
    onMeasure({ what, unit: "/s", value: files / seconds });
  };
  await each("make small files", (path, i) => {
    content.writeUInt32LE(i, 0);
    return writeFile(path, content);
  });
  await each("read them", (path) => readFile(path));
  await each("stat them", (path) => stat(path));
  const listed = await timed(async () => void (await readdir(place)));
  onMeasure({ what: "list their directory", unit: "ms", value: 1_000 * listed });
  await each("rename them", (path) => rename(path, `${path}.new`));
  await each("delete them", (path) => unlink(`${path}.new`));
}

export async function removeDirectory(directory: string): Promise<void> {
  await rm(directory, { recursive: true, force: true });
}
