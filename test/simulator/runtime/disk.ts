/**
 * The disk of a node or of a mount's cache: real files, with every asynchronous call run as an event of the scheduler.
 * It can be slow or full, hang, or lose power. SQLite's own I/O bypasses it, so its files are never full, never hang, and keep all writes in a power loss.
 * The same holds for the sums of their pages.
 */
import { Database, type Statement } from "bun:sqlite";
import type * as Fs from "node:fs";
import { type Random, stream } from "./random.ts";
import { type SimProcess, scheduler } from "./scheduler.ts";

// An import would fix the module's exports before they are replaced.
const fs = require("node:fs");
const real: typeof Fs = { ...fs };

const BLOCK_BYTES = 4_096;
const TOTAL_BLOCKS = 2 ** 24;
/** Above the time below which FileSync syncs on the event loop; that choice depends on a counter which outlives a killed node. */
const SYNC_MIN_MS = 0.6;
const CALL_MS = 0.05;
const CALLBACK_CALLS = ["open", "close", "read", "readv", "write", "writev", "rename", "link", "unlink", "ftruncate"];
const PROMISE_CALLS = "access copyFile link lstat mkdir readdir readFile rename rm rmdir stat statfs unlink utimes writeFile".split(" ");

interface UnsyncedWrite {
  readonly path: string;
  readonly position: number;
  readonly before: Uint8Array;
}

const disks = new WeakMap<SimProcess, Disk>();
const descriptors = new Map<number, { readonly path: string; readonly forget: () => void }>();

const currentDisk = (): Disk | undefined => (scheduler.isRunning ? disks.get(scheduler.current) : undefined);
const isNode = (): boolean => currentDisk()?.isCache === false;

const pathOf = ({ filename }: Database): string => filename.replace(/^file:\/\/|\?.*$/g, "");

export class Disk {
  readonly directory: string;
  /** The longest time of an fsync. */
  syncMs = 2;
  /** null: plenty. At 0, writes that extend a file fail. */
  freeBytes: number | null = null;
  /** No asynchronous call ends before this time. */
  hungUntilMs = 0;
  unsynced: UnsyncedWrite[] = [];
  readonly databases = new Map<Database, Set<Statement>>();
  readonly isCache: boolean;
  onUnlinked: (path: string) => void = () => {};

  constructor(directory: string, { isCache = false } = {}) {
    this.directory = directory;
    this.isCache = isCache;
  }

  connectionsTo(path: string): Database[] {
    return [...this.databases.keys()].filter((database) => pathOf(database) === path);
  }

  /** Makes this the disk of `process`. */
  attach(process: SimProcess): void {
    disks.set(process, this);
    process.atExit(() => this.#abandonDatabases());
  }

  /** The same for a further process, which opens no database. */
  share(process: SimProcess): void {
    disks.set(process, this);
  }

  /** Undoes the positioned writes after some point since each file's last fsync. The process must be dead. */
  losePower(random: Random): void {
    const kept = random.chance(0.7) ? 0 : random.integer(0, this.unsynced.length);
    for (const { path, position, before } of this.unsynced.splice(0).slice(kept).reverse()) {
      if (!real.existsSync(path)) continue;
      const fd = real.openSync(path, "r+");
      real.writeSync(fd, before, 0, before.length, position);
      real.closeSync(fd);
    }
  }

  /** Closing a database checkpoints it, which a killed process does not: the files get their earlier content back. */
  #abandonDatabases(): void {
    const paths = [...this.databases.keys()].map(pathOf);
    const files = paths.flatMap((path) => [path, `${path}-wal`, `${path}-journal`, `${path}-sums`]).filter((path) => real.existsSync(path));
    const contents = files.map((path) => real.readFileSync(path));
    for (const [database, statements] of [...this.databases]) {
      for (const statement of statements) statement.finalize();
      database.close();
    }
    this.databases.clear();
    for (const [index, path] of files.entries()) real.writeFileSync(path, contents[index], { mode: 0o600 });
  }
}

function systemError(code: string): Error {
  return Object.assign(new Error(`${code}: simulated`), { code });
}

function later(delayMs: number, work: () => unknown, callback: (error: unknown, result?: unknown) => void): void {
  const hungMs = Math.max(0, (currentDisk()?.hungUntilMs ?? 0) - scheduler.nowMs);
  scheduler.current.post(hungMs + delayMs, () => {
    let result: unknown;
    try {
      result = work();
    } catch (error) {
      return callback(error);
    }
    callback(null, result);
  });
}

function promised(work: () => unknown): Promise<unknown> {
  if (!scheduler.isRunning) return Promise.try(work);
  return new Promise((resolve, reject) => later(CALL_MS, work, (error, result) => (error === null ? resolve(result) : reject(error))));
}

/** @returns a function that marks the writes made so far as durable */
function beginSync(fd: number): () => void {
  const disk = currentDisk();
  const covered = new Set(disk?.unsynced.filter(({ path }) => path === descriptors.get(fd)?.path));
  return () => {
    if (disk !== undefined && covered.size > 0) disk.unsynced = disk.unsynced.filter((write) => !covered.has(write));
  };
}

function sync(fd: number, callback: (error: unknown) => void): void {
  later(stream("disk").scale(SYNC_MIN_MS, currentDisk()?.syncMs ?? SYNC_MIN_MS), beginSync(fd), callback);
}

function openSync(path: string, flags: string | number = "r", mode?: number): number {
  // The node asks for O_DIRECT or not by the address of a buffer, which no seed decides.
  const fd = real.openSync(path, typeof flags === "number" ? flags & ~real.constants.O_DIRECT : flags, mode);
  if (scheduler.isRunning && !String(path).endsWith("-sums"))
    descriptors.set(fd, { path, forget: scheduler.current.atExit(() => closeSync(fd)) });
  return fd;
}

function closeSync(fd: number): void {
  descriptors.get(fd)?.forget();
  descriptors.delete(fd);
  real.closeSync(fd);
}

function writeSync(fd: number, bytes: Uint8Array, offset?: number, length?: number, position?: number): number {
  const disk = currentDisk();
  const path = descriptors.get(fd)?.path;
  if (disk?.isCache === false && path !== undefined && length !== undefined && position !== undefined) {
    const { size } = real.fstatSync(fd);
    if (disk.freeBytes === 0 && position + length > size) throw systemError("ENOSPC");
    const before = new Uint8Array(length);
    if (position < size) real.readSync(fd, before, 0, length, position);
    disk.unsynced.push({ path, position, before });
  }
  return real.writeSync(fd, bytes, offset, length, position);
}

function unlinkSync(path: string): void {
  real.unlinkSync(path);
  currentDisk()?.onUnlinked(path);
}

function renameSync(from: string, to: string): void {
  real.renameSync(from, to);
  named(from, to);
}

function linkSync(from: string, to: string): void {
  real.linkSync(from, to);
  named(from, to);
}

function named(from: string, to: string): void {
  // Garbage collection compares a chunk's mtime with the clock.
  real.utimesSync(to, new Date(), new Date());
  for (const write of currentDisk()?.unsynced ?? []) if (write.path === from) Object.assign(write, { path: to });
}

function statfsSync(): object {
  const freeBytes = currentDisk()?.freeBytes ?? null;
  const free = freeBytes === null ? TOTAL_BLOCKS / 2 : Math.floor(freeBytes / BLOCK_BYTES);
  return { type: 0, bsize: BLOCK_BYTES, blocks: TOTAL_BLOCKS, bfree: free, bavail: free, files: TOTAL_BLOCKS, ffree: TOTAL_BLOCKS };
}

function fileHandle(fd: number): object {
  const syncFile = () => new Promise((resolve) => sync(fd, resolve));
  const close = async () => closeSync(fd);
  return {
    fd,
    sync: syncFile,
    datasync: syncFile,
    close,
    [Symbol.asyncDispose]: close,
    stat: (options?: Fs.StatOptions) => promised(() => real.fstatSync(fd, options)),
    read: (buffer: Uint8Array, ...range: [number, number, number]) =>
      promised(() => ({ buffer, bytesRead: real.readSync(fd, buffer, ...range) })),
    write: (bytes: Uint8Array, ...range: [number, number, number]) => promised(() => ({ bytesWritten: writeSync(fd, bytes, ...range) })),
    truncate: (bytes: number) => promised(() => real.ftruncateSync(fd, bytes)),
    writeFile: (data: Uint8Array) => promised(() => real.writeFileSync(fd, data)),
  };
}

/** The part of Bun.file that a cluster's node uses. */
function bunFile(path: string): object {
  const slice = (from: number, to: number) => ({ bytes: () => promised(() => real.readFileSync(path).subarray(from, to)) });
  return { size: real.statSync(path).size, slice };
}

function trackDatabases(): void {
  const { prepare, close } = Database.prototype;
  // The checks query one node's database from within the process of another, which must not close it when it dies.
  const owners = new WeakMap<Database, Disk | undefined>();
  Object.assign(Database.prototype, {
    prepare(this: Database, ...values: Parameters<Database["prepare"]>) {
      const statement = prepare.apply(this, values);
      if (!owners.has(this)) owners.set(this, this.filename === ":memory:" ? undefined : currentDisk());
      const databases = owners.get(this)?.databases;
      databases?.set(this, (databases.get(this) ?? new Set()).add(statement));
      return statement;
    },
    close(this: Database, throws?: boolean) {
      owners.get(this)?.databases.delete(this);
      close.call(this, throws);
    },
    [Symbol.dispose](this: Database) {
      this.close();
    },
  });
}

export function installDisk(): void {
  const syncNow = (fd: number): void => beginSync(fd)();
  Object.assign(fs, { openSync, closeSync, writeSync, renameSync, linkSync, unlinkSync, statfsSync });
  Object.assign(fs, { fsync: sync, fdatasync: sync, fsyncSync: syncNow, fdatasyncSync: syncNow });
  for (const name of CALLBACK_CALLS) {
    fs[name] = (...values: unknown[]) => {
      const callback = values.pop() as (error: unknown) => void;
      later(CALL_MS, () => fs[`${name}Sync`](...values), callback);
    };
  }
  const promises = require("node:fs/promises");
  for (const name of PROMISE_CALLS) promises[name] = (...values: unknown[]) => promised(() => fs[`${name}Sync`](...values));
  promises.open = (...values: Parameters<typeof openSync>) => promised(() => fileHandle(openSync(...values)));
  // An address that is never aligned: chunks take the same path in every run. SQLite's table of methods needs its true one.
  const ffi = require("bun:ffi");
  const { ptr } = ffi;
  ffi.ptr = (...values: unknown[]) => (isNode() && !(values[0] instanceof BigUint64Array) ? 1 : ptr(...values));
  const { file } = Bun;
  Object.assign(Bun, { file: (path: string) => (isNode() ? bunFile(path) : file(path)) });
  trackDatabases();
}
