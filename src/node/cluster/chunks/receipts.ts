/**
 * A receipt proves to a tenant's owner that another node has stored a chunk. The client carries it. Only nodes have the MAC key, which is
 * derived from the CA's key.
 *
 *     time       6 bytes   of issue, in ms since the epoch
 *     revision   6 bytes   the node's etcd revision before it checked for the chunk: see rule 5 of deletion-fence.ts
 *     bytes      4 bytes   size of the encrypted chunk
 *     existed    1 byte    1 if the chunk already existed
 *     mac       16 bytes   truncated HMAC-SHA256 over the tenant's name, a zero, the chunk's id, and all of the above
 */
import { createHmac, hkdfSync, timingSafeEqual } from "node:crypto";
import { RECEIPT_BYTES } from "#common/protocol/limits.ts";
import type { StoredElsewhere } from "#node/chunks/chunk-store.ts";
import type { ClusterFile } from "../cluster-file.ts";

/** A client presents a receipt within seconds, so this mostly has to cover the nodes' clock skew. */
const RECEIPT_LIFE_MS = 600_000;
/** Spent receipts are kept in generations: at most about 32 MiB, which last 36 s at 25,000 receipts a second. */
const GENERATION_RECEIPTS = 131_072;
const GENERATIONS_MAX = 8;
const KEY_BYTES = 32;
const MAC_BYTES = 16;
/** The most bytes that fit into a number. */
const SPENT_KEY_BYTES = 6;
const PLAIN_BYTES = RECEIPT_BYTES - MAC_BYTES;

interface Generation {
  /** The start of each MAC. */
  readonly keys: Set<number>;
  /** The latest time of issue. */
  newestMs: number;
}

export class Receipts {
  readonly #key: Uint8Array;
  readonly #generationReceipts: number;
  /** The accepted receipts for new chunks, the oldest first. */
  readonly #spent: Generation[] = [];
  /** Receipts that were issued until this time count as spent, because their generation is gone. */
  #forgottenMs = 0;

  /** `cluster` is null on a single node, whose receipts are valid until it stops. */
  constructor(cluster: Pick<ClusterFile, "ca" | "instance"> | null, generationReceipts = GENERATION_RECEIPTS) {
    this.#generationReceipts = generationReceipts;
    this.#key =
      cluster === null
        ? crypto.getRandomValues(new Uint8Array(KEY_BYTES))
        : new Uint8Array(hkdfSync("sha256", cluster.ca.key, Buffer.from(cluster.instance, "hex"), "kiseki chunk receipts", KEY_BYTES));
  }

  #mac(tenant: string, id: Uint8Array, plain: Uint8Array): Buffer {
    return createHmac("sha256", this.#key).update(`${tenant}\0`).update(id).update(plain).digest().subarray(0, MAC_BYTES);
  }

  give(tenant: string, id: Uint8Array, { revision, bytes, existed }: StoredElsewhere, nowMs = Date.now()): Uint8Array {
    const receipt = Buffer.alloc(RECEIPT_BYTES);
    receipt.writeUIntBE(nowMs, 0, 6);
    receipt.writeUIntBE(revision, 6, 6);
    receipt.writeUInt32BE(bytes, 12);
    receipt.writeUInt8(existed ? 1 : 0, 16);
    receipt.set(this.#mac(tenant, id, receipt.subarray(0, PLAIN_BYTES)), PLAIN_BYTES);
    return receipt;
  }

  /**
   * The upload that a receipt proves, or null if the receipt is forged, is for another chunk or tenant, or has expired. A chunk is new only
   * at the first check of its receipt.
   */
  check(tenant: string, id: Uint8Array, given: Uint8Array, nowMs = Date.now()): StoredElsewhere | null {
    if (given.length !== RECEIPT_BYTES) return null;
    const receipt = Buffer.from(given);
    if (!timingSafeEqual(receipt.subarray(PLAIN_BYTES), this.#mac(tenant, id, receipt.subarray(0, PLAIN_BYTES)))) return null;
    if (Math.abs(nowMs - receipt.readUIntBE(0, 6)) > RECEIPT_LIFE_MS) return null;
    const existed = receipt.readUInt8(16) === 1 || !this.#spend(receipt, nowMs);
    return { revision: receipt.readUIntBE(6, 6), bytes: receipt.readUInt32BE(12), existed };
  }

  /** Whether `check` has seen this receipt for a new chunk. It does not verify the receipt. */
  isSpent(given: Uint8Array): boolean {
    const receipt = Buffer.from(given.buffer, given.byteOffset, given.length);
    const key = receipt.readUIntBE(PLAIN_BYTES, SPENT_KEY_BYTES);
    return receipt.readUIntBE(0, 6) <= this.#forgottenMs || this.#spent.some(({ keys }) => keys.has(key));
  }

  /** Marks a receipt as spent. Returns false for a replay, which would use the tenant's space again. */
  #spend(receipt: Buffer, nowMs: number): boolean {
    if (this.isSpent(receipt)) return false;
    const spent = this.#spent;
    while (spent[0] !== undefined && spent[0].newestMs < nowMs - RECEIPT_LIFE_MS) spent.shift();
    let newest = spent.at(-1);
    if (newest === undefined || newest.keys.size >= this.#generationReceipts) {
      newest = { keys: new Set(), newestMs: 0 };
      if (spent.push(newest) > GENERATIONS_MAX) this.#forgottenMs = Math.max(this.#forgottenMs, spent.shift()?.newestMs ?? 0);
    }
    newest.keys.add(receipt.readUIntBE(PLAIN_BYTES, SPENT_KEY_BYTES));
    newest.newestMs = Math.max(newest.newestMs, receipt.readUIntBE(0, 6));
    return true;
  }
}
