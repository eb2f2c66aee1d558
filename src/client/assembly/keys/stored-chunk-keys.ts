/**
 * The keys of a namespace's chunks from tenant epochs, in records of that namespace. Such a key derives from the tenant's data key, which a
 * grant lacks. admin/prepare-grant.ts and late-chunk-keys.ts store them, and a grant's client fetches them.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { type ChunkRef, chunkHeader } from "#client/crypto/chunk-seal.ts";
import { GenerationCache } from "#client/crypto/generation-cache.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { openRecord, sealRecord } from "#client/crypto/record-seal.ts";
import { Serial } from "#common/async/serial.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { COMMIT_ITEMS_MAX, GET_KEYS_MAX } from "#common/protocol/limits.ts";
import type { Check, Put, StoredRecord } from "#common/protocol/messages.ts";
import { chunkKeyKey } from "#common/protocol/model/namespace-epochs.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";

type Node = Pick<NodeClient, "call">;

/** The capacity of the cache of key records. Each takes about 250 bytes, and the cache holds up to twice as many. */
const CACHED_RECORDS_MAX = 8_192;

/** A session's deltas have ascending ids, so all of its writers share one count and take turns. */
const numbering = new WeakMap<Node, { lastId: number; readonly turns: Serial }>();

/** `node` must be a session that commits only through this class, which numbers its deltas. */
export class ChunkKeyWriter {
  readonly #node: Node;
  readonly #ring: KeyRing;

  constructor(node: Node, ring: KeyRing) {
    this.#node = node;
    this.#ring = ring;
  }

  /** Durably stores the keys that the namespace lacks, and returns their number. @throws NodeError, TransportError */
  async store(ns: string, refs: readonly ChunkRef[]): Promise<number> {
    const distinct = [...new Map(refs.map((ref) => [byteText(ref.id), ref])).values()];
    const batchMax = Math.min(GET_KEYS_MAX, COMMIT_ITEMS_MAX);
    let stored = 0;
    for (const batch of distinct.values().chunks(batchMax)) {
      const { records } = (await this.#node.call("get", { ns, keys: batch.map(({ id }) => chunkKeyKey(id)) })).response;
      const puts = batch.filter((_, i) => records[i] === null).map((ref) => this.#putOf(ns, ref));
      if (puts.length > 0) await this.#commit(ns, puts);
      stored += puts.length;
    }
    return stored;
  }

  /** Stores another record under the root directory's file id, unless it exists. Returns whether it did. @throws NodeError, TransportError */
  async create(ns: string, key: Uint8Array, plaintext: Uint8Array): Promise<boolean> {
    return await this.#commit(ns, [this.#seal(ns, key, plaintext)], [{ kind: "absent", key }]);
  }

  #putOf(ns: string, { id, epoch, bytes }: ChunkRef): Put {
    const chunkKey = this.#ring.epoch(epoch).chunkKey(id, chunkHeader(epoch, bytes)).export();
    const put = this.#seal(ns, chunkKeyKey(id), chunkKey);
    chunkKey.fill(0);
    return put;
  }

  #seal(ns: string, key: Uint8Array, plaintext: Uint8Array): Put {
    const keys = this.#ring.namespace(ns);
    return { key, link: 0, chunks: [], value: sealRecord(keys, key, 0, keys.rootFileId, plaintext) };
  }

  async #commit(ns: string, puts: Put[], checks: Check[] = []): Promise<boolean> {
    const session = numbering.getOrInsertComputed(this.#node, () => ({ lastId: 0, turns: new Serial() }));
    const nothing = { deletes: [], deletePrefixes: [], bumps: [], leases: [], wantsExclusive: false, isBuffered: false };
    const { response } = await session.turns.run(() => {
      const id = ++session.lastId;
      return this.#node.call("commit", { ns, delta: { ...nothing, id, resolvedBelow: id, checks, puts, durable: true } });
    });
    return response.ok;
  }
}

/** One request for several keys. */
interface Lookup {
  readonly keys: Uint8Array[];
  readonly records: Promise<(StoredRecord | null)[]>;
}

export class ChunkKeyReader {
  readonly #node: Node;
  readonly #ring: KeyRing;
  /** The cached key records, by namespace and chunk id. They stay encrypted, so a wipe need not reach them. */
  readonly #records = new GenerationCache<string, StoredRecord>(CACHED_RECORDS_MAX);
  /** The request of each namespace that is not sent yet. */
  readonly #lookups = new Map<string, Lookup>();

  constructor(node: Node, ring: KeyRing) {
    this.#node = node;
    this.#ring = ring;
  }

  /** The caller must zero the key. @throws IntegrityError, NodeError, TransportError */
  async keyOf({ id, namespace }: ChunkRef): Promise<Uint8Array> {
    if (namespace === undefined) throw new RangeError("a chunk of a grant: expected its namespace");
    const key = chunkKeyKey(id);
    const name = `${namespace} ${byteText(id)}`;
    const record = this.#records.get(name) ?? (await this.#fetch(namespace, key));
    if (record === null) {
      throw new IntegrityError(
        `a chunk in namespace ${namespace} has no key for grants; run with the master credentials: kiseki tenant rotate --rewrite`,
      );
    }
    const keys = this.#ring.namespace(namespace);
    const chunkKey = openRecord(keys, key, 0, keys.rootFileId, record.value);
    // The value may be a view of a whole response.
    this.#records.set(name, { ...record, value: new Uint8Array(record.value) });
    return chunkKey;
  }

  /** Read-ahead asks for many chunks in one turn of the event loop. They share a request. */
  async #fetch(ns: string, key: Uint8Array): Promise<StoredRecord | null> {
    let lookup = this.#lookups.get(ns);
    if (lookup === undefined || lookup.keys.length === GET_KEYS_MAX) {
      const keys: Uint8Array[] = [];
      const records = nextTurn().then(async () => {
        if (this.#lookups.get(ns)?.keys === keys) this.#lookups.delete(ns);
        return (await this.#node.call("get", { ns, keys })).response.records;
      });
      lookup = { keys, records };
      this.#lookups.set(ns, lookup);
    }
    const index = lookup.keys.push(key) - 1;
    return (await lookup.records)[index] ?? null;
  }
}
