/**
 * An application that calls fsync after each line would resend all inline bytes of its file each time, up to 32 KiB, and a cluster would
 * write them six times. So such a file's region record is encrypted as a chain (client/crypto/record-seal.ts), and later commits append only their
 * patch. So do the mounts that share a log.
 */

import { GenerationCache, SharedCapacity } from "#client/crypto/generation-cache.ts";
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { type ChainEnd, chainOf, PIECE_OVERHEAD_BYTES, sealPiece } from "#client/crypto/record-seal.ts";
import { APPENDED_RECORD_MAX_BYTES } from "#common/protocol/limits.ts";
import type { Check, Put, StoredRecord } from "#common/protocol/messages.ts";
import { inodeOfKey, regionOfKey } from "#common/protocol/model/record-keys.ts";
import type { PlainPut, RegionPatch } from "./change.ts";
import { SharedRegions } from "./shared-regions.ts";

/** Chains of all namespaces, about 200 bytes each; up to twice as many are held. Any other file's next commit sends its whole record. */
const CHAINS_CAPACITY = new SharedCapacity(1_024);
/** A reader decrypts each piece separately, in about 3 us. */
const PIECES_MAX = 128;
/** A patch that saves fewer bytes is not worth the longer record. */
const SAVING_MIN_BYTES = 256;

/** A record as this mount last committed or fetched it. */
interface Chain {
  readonly region: number;
  readonly generation: number;
  readonly version: number;
  readonly end: ChainEnd;
  readonly pieces: number;
  readonly bytes: number;
}

export interface ChainPut {
  readonly put: Put;
  /** Additional checks for the delta. */
  readonly checks: Check[];
  /** Call it when the node has applied the put. Otherwise the next commit sends the whole record. */
  applied(version: number): void;
}

export class RecordAppends {
  readonly shared = new SharedRegions();
  readonly #keys: NamespaceKeys;
  /** The chain of each file, by inode number. null: the chain is forgotten. */
  readonly #chains = new GenerationCache<number, Chain | null>(CHAINS_CAPACITY);

  constructor(keys: NamespaceKeys) {
    this.#keys = keys;
  }

  /** Encrypts the patch if it can be appended, otherwise the whole record as the start of a chain. */
  seal(whole: PlainPut, patch: RegionPatch): ChainPut {
    const { key, link, fileId } = whole;
    const chain = this.#take(whole, patch);
    const plaintext = (chain && patch.plaintext) ?? whole.plaintext;
    const { value, end } = sealPiece(this.#keys, key, link, fileId, plaintext, chain?.end ?? null);
    const put: Put = chain === null ? { key, link, chunks: whole.chunks, value } : { key, link, chunks: [], value, isAppend: true };
    return {
      put,
      checks: chain === null ? [] : [{ kind: "version", key, version: chain.version }],
      applied: (version) => {
        this.shared.stored(put, chain?.end.tag ?? null);
        const pieces = (chain?.pieces ?? 0) + 1;
        const bytes = (chain?.bytes ?? 0) + value.length;
        this.#chains.set(inodeOfKey(key), { region: regionOfKey(key), generation: patch.generation, version, end, pieces, bytes });
      },
    };
  }

  /** Lets this mount continue another's chain. The record is authenticated, and belongs to this generation of the file. */
  fetched(number: number, region: number, generation: number, { version, value }: StoredRecord): void {
    const chain = chainOf(value);
    this.#chains.set(number, chain && { ...chain, region, generation, version, bytes: value.length });
  }

  /** Forgets the file's chain; returns it if the patch can follow it. */
  #take(whole: PlainPut, { baseGeneration, plaintext }: RegionPatch): Chain | null {
    const number = inodeOfKey(whole.key);
    const chain = this.#chains.get(number) ?? null;
    this.#chains.set(number, null);
    if (chain === null || plaintext === null || plaintext.length + SAVING_MIN_BYTES > whole.plaintext.length) return null;
    const isBase = chain.region === regionOfKey(whole.key) && chain.generation === baseGeneration;
    const hasSpace = chain.pieces < PIECES_MAX && chain.bytes + plaintext.length + PIECE_OVERHEAD_BYTES <= APPENDED_RECORD_MAX_BYTES;
    return isBase && hasSpace && chain.end.epoch === this.#keys.sealing.epoch ? chain : null;
  }
}
