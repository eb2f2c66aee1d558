/**
 * Who uses a kept pool, and so keeps it from being evicted. A former reader still knows the pool's path, so no other user's claim lasts
 * longer than the owner has allowed.
 *
 *     use.lock     0600. The owner's processes hold a shared flock(2). Its mtime is the last use
 *     lent.lock    0644. The same for other users' mounts. It counts only until its mtime
 *     jobs/        0700. A link to each job's link to the pool. The job uses the pool for as long as its link exists
 */
import { createHash } from "node:crypto";
import { closeSync, constants, fstatSync, lstatSync, openSync, readdirSync, readFileSync, readlinkSync, rmSync } from "node:fs";
import { chmod, type FileHandle, mkdir, open, rm, stat, symlink, utimes, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { pollUntil } from "#common/async/poll.ts";
import { codeOf } from "#common/code-of.ts";
import { tryLock } from "#ffi/libc/flock.ts";
import { statAt } from "#ffi/libc/inodes.ts";

export const USE_LOCK = "use.lock";
const LENT_LOCK = "lent.lock";
const JOBS_DIRECTORY = "jobs";
/** A process that looks for a pool's users holds the locks for an instant. */
const LOCK_WAIT = { everyMs: 5, timeoutMs: 1_000 };

export async function createLocks(poolPath: string): Promise<void> {
  await mkdir(join(poolPath, JOBS_DIRECTORY), { recursive: true, mode: 0o700 });
  for (const name of [USE_LOCK, LENT_LOCK]) await writeFile(join(poolPath, name), "", { mode: 0o600 });
  await utimes(join(poolPath, LENT_LOCK), 0, 0);
  await chmod(join(poolPath, LENT_LOCK), 0o644);
}

/** The time of the last use, or 0 if it is unknown. */
export function lastUseMs(poolPath: string): number {
  return lstatSync(join(poolPath, USE_LOCK), { throwIfNoEntry: false })?.mtimeMs ?? 0;
}

/** Never rejects: a pool that seems older is only evicted sooner. */
export async function noteUse(poolPath: string): Promise<void> {
  await utimes(join(poolPath, USE_LOCK), new Date(), new Date()).catch(() => undefined);
}

/** Lets other users' mounts protect the pool until `end`. */
export async function lendUntil(poolPath: string, end: Date): Promise<void> {
  const path = join(poolPath, LENT_LOCK);
  if ((await stat(path)).mtimeMs < end.getTime()) await utimes(path, end, end);
}

/** Puts a link to the pool into a job's directory. The caller holds the pool. */
export async function linkForJob(poolPath: string, jobDirectory: string): Promise<void> {
  const link = join(jobDirectory, basename(poolPath));
  const back = join(poolPath, JOBS_DIRECTORY, createHash("sha256").update(link).digest("hex"));
  for (const [target, path] of [
    [poolPath, link],
    [link, back],
  ] as const) {
    await rm(path, { force: true });
    await symlink(target, path);
  }
}

/** One process's lock on a pool. Only open() and close() can wait for the disk. */
export class PoolHold {
  /** Whether this user owns the pool. */
  readonly isOwner: boolean;
  readonly #poolPath: string;
  readonly #file: FileHandle;
  #holding: Promise<boolean> | null = null;
  #isClosed = false;

  private constructor(poolPath: string, file: FileHandle, isOwner: boolean) {
    this.#poolPath = poolPath;
    this.#file = file;
    this.isOwner = isOwner;
  }

  /** @throws a system error */
  static async open(poolPath: string): Promise<PoolHold> {
    const isOwner = (await stat(poolPath)).uid === process.geteuid?.();
    return new PoolHold(poolPath, await open(join(poolPath, isOwner ? USE_LOCK : LENT_LOCK), "r"), isOwner);
  }

  get isTaken(): boolean {
    return this.#holding !== null;
  }

  /** Whether the pool was deleted. Its locks go first. */
  get isGone(): boolean {
    return !this.#isClosed && fstatSync(this.#file.fd).nlink === 0;
  }

  /** Resolves to false if the pool was deleted first. Another user can keep the lock from us, which then protects the pool as well. */
  take(): Promise<boolean> {
    this.#holding ??= pollUntil(() => this.#isClosed || tryLock(this.#file.fd, "shared"), LOCK_WAIT).then(() => {
      if (this.isOwner) void noteUse(this.#poolPath);
      return !this.isGone;
    });
    return this.#holding;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    if (this.isTaken && this.isOwner) await noteUse(this.#poolPath);
    await this.#file.close();
  }
}

/** Holds pools without opening them, which needs a node. One that cannot be held was deleted, or fails again when it is opened. */
export function holdInBackground(directory: string, ids: Iterable<string>): Disposable {
  const hold = async (id: string): Promise<PoolHold> => {
    const opened = await PoolHold.open(join(directory, id));
    await opened.take();
    return opened;
  };
  const holds = Array.from(ids, (id) => hold(id).catch(() => null));
  return { [Symbol.dispose]: () => void Promise.allSettled(holds.splice(0).map(async (each) => await (await each)?.close())) };
}

/** Describes a pool's users. If there is none, its locks stay taken until `held` is disposed. For the owner. @throws a system error */
export function usersOf(poolPath: string, held: DisposableStack): string[] {
  const lentUntilMs = lstatSync(join(poolPath, LENT_LOCK), { throwIfNoEntry: false })?.mtimeMs ?? 0;
  const locks = Date.now() < lentUntilMs ? [USE_LOCK, LENT_LOCK] : [USE_LOCK];
  // The locks come first: a process links a pool while it holds one.
  return [...locks.flatMap((name) => holdersOf(join(poolPath, name), held)), ...jobsOf(poolPath)];
}

/** Describes the processes that have locked a file. If there is none, `held` gets the lock. */
export function holdersOf(path: string, held: DisposableStack): string[] {
  const fd = unlessMissing(() => held.adopt(openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW), closeSync));
  if (fd === null || tryLock(fd)) return [];
  const pids = lockersOf(fd);
  return pids.length === 0 ? ["a process"] : pids.map((pid) => `process ${pid}`);
}

/** proc_locks(5) omits the processes of other pid namespaces. */
function lockersOf(fd: number): number[] {
  const file = statAt(fd, "");
  const pids = new Set<number>();
  // A job with many shards has a lock for each, so only the lines with this inode are parsed.
  for (const line of readFileSync("/proc/locks", "latin1").match(new RegExp(`^.*:${file?.ino} `, "gm")) ?? []) {
    const [, pid, major = "", minor = "", ino] = /^\d+: FLOCK +\w+ +\w+ +([1-9]\d*) (\w+):(\w+):(\d+) /.exec(line) ?? [];
    if (ino === String(file?.ino) && `${Number.parseInt(major, 16)}:${Number.parseInt(minor, 16)}` === file?.device) pids.add(Number(pid));
  }
  return [...pids];
}

/** The directories of the jobs whose links still exist. The others are forgotten. */
function jobsOf(poolPath: string): string[] {
  const directory = join(poolPath, JOBS_DIRECTORY);
  return (unlessMissing(() => readdirSync(directory)) ?? []).flatMap((name) => {
    const link = unlessMissing(() => readlinkSync(join(directory, name)));
    if (link !== null && unlessMissing(() => lstatSync(link)) !== null) return join(link, "..");
    rmSync(join(directory, name), { force: true });
    return [];
  });
}

function unlessMissing<T>(work: () => T): T | null {
  try {
    return work();
  } catch (error) {
    if (codeOf(error) === "ENOENT" || codeOf(error) === "ENOTDIR") return null;
    throw error;
  }
}
