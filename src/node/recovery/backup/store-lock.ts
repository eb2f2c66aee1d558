/**
 * Lets one backup at a time write to an object store, which has no locks. Each backup writes locks/RANDOM, and proceeds if it then lists no
 * other. That needs no conditional writes.
 *
 * A backup removes the lock of one that seems dead. That one may only be slow, so it calls `confirm` around its manifest, and between the
 * notice of a deletion and the deletion. Its successor reads the notices after it has removed the lock, and avoids the names in them.
 *
 * A restore writes locks/reader-RANDOM, which excludes nobody, and names a file that backups must not prune.
 */
import { readFileSync, readlinkSync } from "node:fs";
import { hostname } from "node:os";
import { z } from "zod";
import { pollUntil } from "#common/async/poll.ts";
import { repeat } from "#common/async/repeat.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { discard } from "#common/discard.ts";
import { HIDDEN, isRunning, startTicksOf } from "#common/process/system/start-ticks.ts";
import type { BackupStore } from "./store.ts";

const LOCKS = "locks";
const READER_PREFIX = "reader-";
/** The heartbeat is a second object, because a write must never bring a removed lock back. */
const HEARTBEAT_SUFFIX = ".alive";
const HEARTBEAT_MS = 60_000;
/**
 * A lock's lifetime, by the store's clock. It outlasts an outage of the store, and SQLite's check of a large namespace, which blocks the
 * heartbeat.
 */
const EXPIRY_MINUTES = 10;
/** Of backups that start together, the one with the lowest name waits this long for the others to withdraw. */
const WITHDRAWAL = { everyMs: 200, timeoutMs: 3_000 };

const holderSchema = z.object({
  host: z.string(),
  pidSpace: z.string(),
  pid: z.int(),
  startTicks: z.string(),
  reads: z.string().optional(),
});
type Rival = { readonly name: string } & z.infer<typeof holderSchema>;

/** Equal for processes that see each other under the same pids. */
function pidSpace(): string {
  return `${readFileSync("/proc/sys/kernel/random/boot_id", "utf8").trim()} ${readlinkSync("/proc/self/ns/pid")} ${process.getuid?.()}`;
}

export class StoreLock {
  readonly #store: BackupStore;
  readonly #name: string;
  readonly #reads: string | undefined;
  readonly #released = new AbortController();

  /** With `reads`, this is the lock of that file's reader. */
  constructor(store: BackupStore, reads?: string) {
    this.#name = (reads === undefined ? "" : READER_PREFIX) + crypto.randomUUID();
    this.#reads = reads;
    this.#store = store;
  }

  /** @throws Error, one line, if another backup has the store; NodeError */
  async acquire(): Promise<void> {
    const { pid } = process;
    const holder = Buffer.from(
      JSON.stringify({ host: hostname(), pidSpace: pidSpace(), pid, startTicks: startTicksOf(pid) ?? HIDDEN, reads: this.#reads }),
    );
    await this.#store.put(`${LOCKS}/${this.#name}`, holder);
    try {
      if (this.#reads === undefined) await this.#requireAlone();
    } catch (error) {
      await this.release();
      throw error;
    }
    const beat = (): Promise<void> => this.#store.put(`${LOCKS}/${this.#name}${HEARTBEAT_SUFFIX}`, holder);
    repeat(HEARTBEAT_MS, this.#released.signal, beat, () => undefined);
  }

  async #requireAlone(): Promise<void> {
    let rivals: Rival[] = [];
    await pollUntil(async () => {
      rivals = await this.#liveHolders("");
      return rivals.length === 0 || rivals.some(({ name }) => name < this.#name);
    }, WITHDRAWAL);
    const [rival] = rivals;
    if (rival === undefined) return;
    throw new Error(
      `another backup is writing to this place (process ${rival.pid} on ${rival.host}); wait for it to end, or ${EXPIRY_MINUTES} minutes if it was killed`,
    );
  }

  /** @throws Error, one line; NodeError */
  async hasReader(path: string): Promise<boolean> {
    await this.confirm();
    return (await this.#liveHolders(READER_PREFIX)).some(({ reads }) => reads === path);
  }

  /** The holders of the other locks that have this prefix. Removes the locks of dead processes. */
  async #liveHolders(prefix: string): Promise<Rival[]> {
    const timesMs = new Map<string, number>();
    for await (const { name, bytes, modifiedMs } of this.#store.entries(LOCKS)) if (bytes > 0) timesMs.set(name, modifiedMs);
    const nowMs = timesMs.get(this.#name + HEARTBEAT_SUFFIX) ?? timesMs.get(this.#name);
    if (nowMs === undefined) throw new Error("the object store does not list the backup's new lock; use a store with consistent listings");
    const rivals: Rival[] = [];
    for (const [name, takenMs] of timesMs) {
      if (name === this.#name || !name.startsWith(prefix) || !z.uuid().safeParse(name.slice(prefix.length)).success) continue;
      const content = await this.#store.get(`${LOCKS}/${name}`);
      if (!content?.length) continue;
      const holder = parseJson(content, holderSchema);
      const isExpired = nowMs - (timesMs.get(name + HEARTBEAT_SUFFIX) ?? takenMs) > EXPIRY_MINUTES * 60_000;
      if (holder.pidSpace === pidSpace() ? isRunning(holder) : !isExpired) rivals.push({ name, ...holder });
      else await this.#remove(name);
    }
    return rivals;
  }

  /** Resolves if the lock has been held ever since it was acquired. @throws Error, one line; NodeError */
  async confirm(): Promise<void> {
    if ((await this.#store.get(`${LOCKS}/${this.#name}`))?.length) return;
    throw new Error(`another backup has taken this place, because this one was silent for ${EXPIRY_MINUTES} minutes; run it again`);
  }

  /** Never rejects: a lock that stays expires. */
  async release(): Promise<void> {
    this.#released.abort();
    await this.#remove(this.#name).catch(discard);
  }

  async #remove(name: string): Promise<void> {
    const path = `${LOCKS}/${name}`;
    try {
      await this.#store.remove(path + HEARTBEAT_SUFFIX);
      await this.#store.remove(path);
    } catch (error) {
      // The credentials may forbid deletions. An empty lock is a released one.
      discard(error);
      await this.#store.put(path, new Uint8Array());
    }
  }
}
