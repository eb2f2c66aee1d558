/**
 * This node's copy of the cluster's keys, loaded once and then updated by a watch. Changes arrive in order, so a node that sees its own
 * change has seen all earlier ones. The logs are excluded: see log-reader.ts.
 */

import { discard } from "#common/discard.ts";
import type { EtcdClient } from "../etcd/client.ts";
import type { KeyEvent, WatchResponse } from "../etcd/messages.ts";
import { LOGS } from "../layout/key-layout.ts";

/** Delay before the watch is restarted. */
const RETRY_MS = 100;

const kindOf = (key: string): string => key.slice(0, key.indexOf("/") + 1);

export class ClusterState {
  readonly #etcd: Pick<EtcdClient, "list" | "watch">;
  readonly #prefix: string;
  readonly #onChange: (event: KeyEvent, before: string | null) => void;
  readonly #values = new Map<string, { text: string; modRevision: number; lease: bigint }>();
  /** The texts by the first part of their keys. Each namespace has several keys, which a search for the nodes must not pass. */
  readonly #textsByKind = new Map<string, Map<string, string>>();
  #revision = 0;
  #cancel = (): void => undefined;
  #stopped = false;
  /** Callers of `refresh` that wait for the next load. */
  #refreshing: (() => void)[] = [];
  #running: Promise<void> = Promise.resolve();

  /** `onChange` gets each change after it is applied, with the previous value. Keys come without the prefix. */
  constructor(etcd: Pick<EtcdClient, "list" | "watch">, prefix: string, onChange: (event: KeyEvent, before: string | null) => void) {
    this.#etcd = etcd;
    this.#prefix = prefix;
    this.#onChange = onChange;
  }

  /** The newest etcd revision applied. */
  get revision(): number {
    return this.#revision;
  }

  /** Loads all keys, and starts the watch. @throws GrpcError */
  async start(): Promise<void> {
    await this.#load();
    this.#running = this.#follow();
  }

  /** Resolves when this state has everything that etcd had at the call, or has stopped. It waits out an outage of etcd. */
  refresh(): Promise<void> {
    if (this.#stopped) return Promise.resolve();
    this.#cancel();
    return new Promise((resolve) => this.#refreshing.push(resolve));
  }

  text(key: string): string | null {
    return this.#values.get(key)?.text ?? null;
  }

  /** 0 if the key is absent. */
  modRevision(key: string): number {
    return this.#values.get(key)?.modRevision ?? 0;
  }

  /** The key's lease, or 0. */
  lease(key: string): bigint {
    return this.#values.get(key)?.lease ?? 0n;
  }

  /** The keys under `prefix`, with that prefix removed. The prefix includes at least one slash. */
  *below(prefix: string): Generator<[name: string, text: string]> {
    for (const [key, text] of this.#textsByKind.get(kindOf(prefix)) ?? [])
      if (key.startsWith(prefix)) yield [key.slice(prefix.length), text];
  }

  async #load(): Promise<void> {
    const { revision, values } = await this.#etcd.list(this.#prefix, { end: this.#prefix + LOGS });
    const there = new Set(values.map(({ key }) => key.slice(this.#prefix.length)));
    for (const key of [...this.#values.keys()]) {
      if (!there.has(key))
        this.#apply({ key: this.#prefix + key, value: new Uint8Array(0), modRevision: revision, lease: 0n, deleted: true });
    }
    for (const value of values) {
      const key = value.key.slice(this.#prefix.length);
      if (this.modRevision(key) !== value.modRevision) this.#apply({ ...value, deleted: false });
    }
    this.#revision = revision;
  }

  #apply(event: KeyEvent): void {
    const key = event.key.slice(this.#prefix.length);
    const before = this.text(key);
    const texts = this.#textsByKind.getOrInsertComputed(kindOf(key), () => new Map());
    if (event.deleted) {
      this.#values.delete(key);
      texts.delete(key);
    } else {
      const text = Buffer.from(event.value).toString();
      this.#values.set(key, { text, modRevision: event.modRevision, lease: event.lease });
      texts.set(key, text);
    }
    this.#onChange({ ...event, key }, before);
  }

  async #follow(): Promise<void> {
    let mustLoad = false;
    while (!this.#stopped) {
      try {
        while (mustLoad || this.#refreshing.length > 0) {
          const callers = this.#refreshing.length;
          await this.#load();
          mustLoad = false;
          for (const resolve of this.#refreshing.splice(0, callers)) resolve();
        }
        const onResponse = (response: WatchResponse): void => {
          if (response.canceled) {
            mustLoad ||= response.compacted;
            watch.cancel();
            return;
          }
          for (const event of response.events) this.#apply(event);
          // A fragmented transaction is incomplete, so a restarted watch must repeat it. The response's own revision is unusable: it is
          // etcd's newest, even while older changes are outstanding.
          if (!response.fragment) this.#revision = response.events.at(-1)?.modRevision ?? this.#revision;
        };
        const watch = this.#etcd.watch(this.#prefix, this.#revision + 1, onResponse, this.#prefix + LOGS);
        this.#cancel = watch.cancel;
        if (this.#stopped) watch.cancel();
        await watch.done;
      } catch (error) {
        // The next attempt uses another member.
        discard(error);
      }
      if (!this.#stopped) await Bun.sleep(RETRY_MS);
    }
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    this.#cancel();
    for (const resolve of this.#refreshing.splice(0)) resolve();
    await this.#running;
  }
}
