/** The storage node's operations on encrypted chunks, as src/client/transfer uses them. */
import type { BodyMac } from "#common/protocol/fabric/body-mac.ts";
import type { BodySink } from "#common/protocol/frame.ts";

/** A sink that verifies its content at the end. */
export interface CheckedSink extends BodySink {
  /** @throws IntegrityError */
  finish(): void;
}

/** A chunk server's HOST:PORT. null: the tenant's owner. */
export type ServerAddress = string | null;

export interface ChunkNode {
  /** The MAC that a put of `bytes` will probably need. Absent or null: none. */
  beginMac?(bytes: number, server: ServerAddress): BodyMac | null;
  /**
   * Stores an encrypted chunk, and resolves when it is durable. `sealed` must not change until this settles.
   * @param mac from beginMac, with all of `sealed` added
   * @returns the receipt of the chunk server that stored it; null if the owner did, and holds it for the session
   */
  put(id: Uint8Array, sealed: Uint8Array, timeoutMs: number, mac: BodyMac | null, server: ServerAddress): Promise<Uint8Array | null>;
  /**
   * Reads `into.length` bytes of an encrypted chunk from `offset`. `into` is not written after this has settled.
   * @param isStream the rest of the chunk will be read too
   * @returns the length of the whole encrypted chunk
   */
  get(id: Uint8Array, offset: number, into: CheckedSink, timeoutMs: number, server: ServerAddress, isStream: boolean): Promise<number>;
}
