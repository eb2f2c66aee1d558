/**
 * Stores the keys of chunks that this client encrypts under a tenant epoch around the tenant's first grant. The grant's walk
 * (admin/prepare-grant.ts) misses those that are committed after it.
 *
 * The node closes the tenant's connections when the first namespace epoch starts, so the client learns of it as it reconnects. It then
 * stores the keys of its recent uploads, and that of each later one before the upload completes. Its commits wait for that, so no
 * crash leaves a record whose chunk has no key. The process that replays a crashed one's batches does the same for their chunks.
 */
import { randomBytes } from "node:crypto";
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import type { PastNamespace } from "#client/fs/journal/past.ts";
import { decodeRegion } from "#client/fs/records/composition.ts";
import type { Logger } from "#common/log.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { isNamespaceEpoch } from "#common/protocol/model/namespace-epochs.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { NodeClientOptions } from "#common/transport/rpc-client/node-client-options.ts";
import type { KeyEpochs } from "./key-epochs.ts";
import { ChunkKeyWriter } from "./stored-chunk-keys.ts";

/** Between one and two times this many uploads are remembered: several times the chunks of a mount's buffered commits. */
const RECENT_UPLOADS = 4_096;
/** While commits wait for an unreachable node, the keys are sent again after this delay. */
const RETRY_MS = 1_000;

export class LateChunkKeys {
  readonly #link: Omit<NodeClientOptions, "role">;
  readonly #ring: KeyRing;
  readonly #log: Logger;
  #recent: ChunkRef[] = [];
  #storing: Promise<void> = Promise.resolve();
  /** The node has refused the keys, as on a full disk. Commits then go ahead, because they may free the space. */
  #isRefused = false;

  constructor(link: Omit<NodeClientOptions, "role">, ring: KeyRing, log: Logger) {
    this.#link = link;
    this.#ring = ring;
    this.#log = log;
  }

  async uploaded(ref: ChunkRef): Promise<void> {
    if (isNamespaceEpoch(ref.epoch)) return;
    this.#recent.push(ref);
    if (this.#isDue) await this.store();
    else if (this.#recent.length >= 2 * RECENT_UPLOADS) this.#recent.splice(0, RECENT_UPLOADS);
  }

  /** Call before the unsent batches of a dead process are sent. */
  beforeReplay(journal: ReadonlyMap<string, PastNamespace>): void {
    // A grant cannot derive these keys, and has uploaded no such chunk.
    if (this.#ring.grant !== undefined) return;
    for (const [ns, { batches }] of journal) {
      const unsent = [...batches.values()].filter(({ outcome }) => outcome === "unknown");
      for (const { chunks, plaintext } of unsent.flatMap(({ changes }) => changes.flatMap(({ puts = [] }) => puts))) {
        if (chunks.length === 0) continue;
        for (const { source } of decodeRegion(plaintext, ns).map.extents)
          if (source.kind === "chunk" && !isNamespaceEpoch(source.ref.epoch)) this.#recent.push(source.ref);
      }
    }
  }

  /** Implements NodeClient's beforeCommit: delays a commit while keys are due. Returns null if it need not wait. */
  beforeCommit(epochs: Pick<KeyEpochs, "checkFirst">): Promise<void> | null {
    if (this.#recent.length === 0 || this.#isRefused) return null;
    const checked = epochs.checkFirst();
    if (checked !== null) return checked.catch(() => Bun.sleep(RETRY_MS));
    if (!this.#isDue) return null;
    return this.store().then(() => (this.#isDue && !this.#isRefused ? Bun.sleep(RETRY_MS) : undefined));
  }

  get #isDue(): boolean {
    return this.#recent.length > 0 && !this.#ring.isWiped && isNamespaceEpoch(this.#ring.newestEpoch);
  }

  /** Stores the keys that are due. It never fails a write: after an error, the next call tries again. */
  store(): Promise<void> {
    this.#storing = this.#storing.then(async () => {
      if (!this.#isDue) return;
      const count = this.#recent.length;
      try {
        await this.#write(this.#recent.slice());
        this.#recent.splice(0, count);
        this.#isRefused = false;
      } catch (error) {
        this.#isRefused = !(error instanceof TransportError && (error.kind === "timeout" || error.kind === "unreachable"));
        this.#log.warn({ err: error }, "cannot store the keys of recently written chunks: grants cannot read them yet");
      }
    });
    return this.#storing;
  }

  /** Uses its own session, because the delta ids of the client's session belong to its namespaces. */
  async #write(refs: readonly ChunkRef[]): Promise<void> {
    await using node = new NodeClient({ ...this.#link, sessionId: new Uint8Array(randomBytes(SESSION_ID_BYTES)), role: "meta" });
    await node.connect();
    const writer = new ChunkKeyWriter(node, this.#ring);
    for (const [ns, own] of Map.groupBy(refs, ({ namespace }) => namespace)) {
      if (ns === undefined) continue;
      await writer.store(ns, own).catch((error: unknown) => {
        const isDeleted = error instanceof NodeError && error.code === "not_found";
        if (!isDeleted) throw error;
      });
    }
  }
}
