/**
 * The encrypted region records of the files that this mount has lately leased ranges of. A log's record grows by a piece with each flush
 * (record-appends.ts), so the node need only send the pieces that other mounts have added. The whole record is then authenticated as usual.
 */
import { GenerationCache, SharedCapacity } from "#client/crypto/generation-cache.ts";
import { APPENDED_RECORD_MAX_BYTES, TAG_BYTES } from "#common/protocol/limits.ts";
import type { KnownRegion, Put } from "#common/protocol/messages.ts";
import { inodeOfKey, regionOfKey } from "#common/protocol/model/record-keys.ts";

/** The records that are kept for all namespaces, at up to 64 KiB each. Up to twice as many are held. */
const FILES_CAPACITY = new SharedCapacity(128);
const NOTHING: Uint8Array = new Uint8Array();

interface CachedRegion {
  readonly region: number;
  readonly value: Uint8Array;
  /** This mount appends to the file. */
  readonly isLog: boolean;
}

export class SharedRegions {
  readonly #cached = new GenerationCache<number, CachedRegion>(FILES_CAPACITY);

  isLog(number: number): boolean {
    return this.#cached.get(number)?.isLog === true;
  }

  /** `complete` makes the record's value from the response to `known`, and keeps it. */
  request(
    number: number,
    region: number,
    isLog: boolean,
  ): { known: KnownRegion; complete(omitted: number, rest?: Uint8Array): Uint8Array } {
    const cached = this.#cached.get(number);
    const before = cached?.region === region ? cached.value : NOTHING;
    return {
      known: { region, bytes: before.length, tag: before.subarray(-TAG_BYTES) },
      complete: (omitted, rest = NOTHING) => {
        const value = Buffer.concat([before.subarray(0, omitted), rest]);
        this.#cached.set(number, { region, value, isLog: isLog || this.isLog(number) });
        return value;
      },
    };
  }

  /** This mount has committed a region's record, or a piece that follows the one with the tag `after`. */
  stored({ key, value }: Put, after: Uint8Array | null): void {
    const number = inodeOfKey(key);
    const cached = this.#cached.get(number);
    if (cached?.region !== regionOfKey(key) || value.length > APPENDED_RECORD_MAX_BYTES) return;
    if (after === null) this.#cached.set(number, { ...cached, value });
    else if (Buffer.compare(cached.value.subarray(-TAG_BYTES), after) === 0)
      this.#cached.set(number, { ...cached, value: Buffer.concat([cached.value, value]) });
  }
}
