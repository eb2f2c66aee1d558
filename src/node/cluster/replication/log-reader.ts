/**
 * Reads the logs of the tenants that this node replicates. A continuous watch would wake this node and etcd thousands of times a second, at
 * the owner's expense. So each watch ends with its first events, and the next starts one step later and gets the backlog.
 */

import { discard } from "#common/discard.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { endOfPrefix, type KeyValue } from "../etcd/messages.ts";
import type { WatchStream } from "../etcd/watch-stream.ts";
import { Key } from "../layout/key-layout.ts";

/** A new owner must first apply up to this much time's worth of changes. */
const STEP_MS = 250;
const RETRY_MS = 100;

interface Followed {
  /** All entries up to this etcd revision were delivered; 0: none. */
  revision: number;
  ended: boolean;
  /** Ends the present watch. */
  wake: () => void;
}

export class LogReader {
  readonly #etcd: Pick<EtcdClient, "list" | "watches">;
  readonly #prefix: string;
  readonly #onEntry: (entry: KeyValue) => void;
  readonly #followed = new Map<string, Followed>();
  #stream: WatchStream | null = null;
  #stopped = false;

  /** `onEntry` gets the entries below ~log/<tenant>/ in order, at least once each. Keys come without the prefix. */
  constructor(etcd: Pick<EtcdClient, "list" | "watches">, prefix: string, onEntry: (entry: KeyValue) => void) {
    this.#etcd = etcd;
    this.#prefix = prefix;
    this.#onEntry = onEntry;
  }

  /** Follows the log from a revision, or from the start for 0. Does nothing if the tenant is already followed. */
  follow(tenant: string, since = 0): void {
    if (this.#followed.has(tenant) || this.#stopped) return;
    const followed = { revision: Math.max(0, since - 1), ended: false, wake: () => undefined };
    this.#followed.set(tenant, followed);
    void this.#run(tenant, followed);
  }

  /** Rewinds to `since`, for entries that could not be used when they were first read. */
  again(tenant: string, since: number): void {
    const followed = this.#followed.get(tenant);
    if (followed === undefined || followed.revision < since) return;
    followed.revision = since - 1;
    followed.wake();
  }

  leave(tenant: string): void {
    const followed = this.#followed.get(tenant);
    if (followed === undefined) return;
    followed.ended = true;
    followed.wake();
    this.#followed.delete(tenant);
  }

  /** Delivers all outstanding entries that etcd has now, even if the tenant is left meanwhile. @throws GrpcError */
  async catchUp(tenant: string): Promise<void> {
    const { values } = await this.#list(tenant, this.#followed.get(tenant)?.revision ?? 0);
    for (const value of values) this.#handOn(value);
  }

  async #run(tenant: string, followed: Followed): Promise<void> {
    while (!followed.ended) {
      const isGone = followed.revision === 0 || (await this.#watch(tenant, followed)) === "compacted";
      if (isGone && !followed.ended) await this.#read(tenant, followed).catch((error: unknown) => discard(error) ?? Bun.sleep(RETRY_MS));
      if (!followed.ended && !isGone) await Bun.sleep(STEP_MS);
    }
  }

  async #read(tenant: string, followed: Followed): Promise<void> {
    const before = followed.revision;
    const { revision, values } = await this.#list(tenant, before);
    if (followed.ended) return;
    for (const value of values) this.#handOn(value);
    // The revision advances, unless again() has rewound it.
    if (followed.revision === before) followed.revision = revision;
  }

  /**
   * The entries written after a revision, in the order of their writing. In key order, an entry's last part can precede others, and would
   * complete the entry with the parts that a dead owner has left under the same keys.
   */
  async #list(tenant: string, after: number): Promise<{ revision: number; values: KeyValue[] }> {
    const { revision, values } = await this.#etcd.list(this.#prefix + Key.log.below(tenant), { since: after + 1, isLog: true });
    return { revision, values: values.sort((a, b) => a.modRevision - b.modRevision) };
  }

  #handOn(value: KeyValue): void {
    this.#onEntry({ ...value, key: value.key.slice(this.#prefix.length) });
  }

  /** Resolves when the watch has ended, with or without events. */
  #watch(tenant: string, followed: Followed): Promise<"compacted" | "ended"> {
    const { promise, resolve } = Promise.withResolvers<"compacted" | "ended">();
    const key = this.#prefix + Key.log.below(tenant);
    const stream = this.#open();
    const fromRevision = followed.revision + 1;
    let last = followed.revision;
    let isEnding = false;
    const end = (): void => {
      if (!isEnding) stream.end(id);
      isEnding = true;
    };
    const id = stream.begin({ key, end: endOfPrefix(key), fromRevision, putsOnly: true }, (response) => {
      if (response.canceled) {
        resolve(response.compacted ? "compacted" : "ended");
        return;
      }
      if (followed.ended || response.events.length === 0) return;
      for (const event of response.events) this.#handOn(event);
      if (response.fragment) return;
      // The revision advances, unless again() has rewound it.
      if (followed.revision === last) {
        last = response.events.at(-1)?.modRevision ?? last;
        followed.revision = last;
      }
      end();
    });
    followed.wake = end;
    return promise;
  }

  #open(): WatchStream {
    if (this.#stream === null) {
      const stream = this.#etcd.watches();
      this.#stream = stream;
      const ended = (): void => {
        if (this.#stream === stream) this.#stream = null;
      };
      stream.done.finally(ended).catch(discard);
    }
    return this.#stream;
  }

  stop(): void {
    this.#stopped = true;
    for (const tenant of [...this.#followed.keys()]) this.leave(tenant);
    this.#stream?.close();
  }
}
