/** The memory of one client's connection, and the transfers to and from it. */
import { closeSync } from "node:fs";
import { NodeError } from "#common/protocol/errors.ts";
import { BodyMac } from "#common/protocol/fabric/body-mac.ts";
import { TCP_DIRECT } from "#common/protocol/fabric/providers.ts";
import { KIB } from "#common/protocol/limits.ts";
import type { RdmaBody, RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import { takeBuffer } from "#common/transport/buffer-pool.ts";
import type { FileRange } from "#ffi/fabric-endpoint.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import { type RdmaThread, StalledTransfer } from "./rdma-thread.ts";
import { BUFFER_MAX_BYTES, SLACK_BYTES, type TransferBuffer } from "./transfer-buffers.ts";

/** A part of this size fits the L2 cache of any server CPU. */
const VERIFIED_PART_BYTES = 128 * KIB;

export class RdmaPeer {
  readonly #thread: RdmaThread;
  readonly #id: number;
  readonly #tenant: string;
  readonly #base: bigint;
  readonly #key: bigint;
  readonly #bytes: number;
  readonly #macKey: Uint8Array;
  readonly #takesFiles: boolean;
  #isClosed = false;

  constructor(thread: RdmaThread, id: number, { provider, base, key, bytes, macKey }: RequestOf<"rdmaOpen">, tenant: string) {
    this.#thread = thread;
    this.#id = id;
    this.#tenant = tenant;
    this.#base = word(base);
    this.#key = word(key);
    this.#bytes = bytes;
    this.#macKey = macKey.slice();
    this.#takesFiles = provider === TCP_DIRECT;
  }

  /** Fetches a body, verifies it, and passes it to `use` with its CRC32. Its memory is reused afterwards. @throws NodeError "fabric" */
  async fetch<T>(body: RdmaBody, use: (bytes: Uint8Array, crc: number) => Promise<T>): Promise<T> {
    this.#check(body.at, body.bytes);
    return await this.#withBuffer(body.bytes, async (buffer) => {
      const bytes = buffer.bytes.subarray(0, body.bytes);
      await this.#transfer("fetch", buffer, 0, body.bytes, body.at);
      return await use(bytes, this.#verify(bytes, body));
    });
  }

  /** Writes part of a chunk at `at` in the client's memory. @throws NodeError "fabric", and the store's errors */
  async place(chunks: Pick<ChunkStore, "get" | "openPart">, request: RequestOf<"rdmaGet">): Promise<ResponseOf<"rdmaGet">> {
    const { id, offset, length, at, isStream } = request;
    return await this.#withBuffer(length, async (buffer) => {
      const part = this.#takesFiles ? await chunks.openPart?.(id, offset, length) : null;
      if (part != null) {
        await this.#placeFile(buffer, { fd: part.fd, position: offset }, part.length, at);
        return { totalBytes: part.totalBytes, placed: part.length };
      }
      const memory = buffer.bytes;
      const take = (wanted: number): Uint8Array => (wanted <= memory.length ? memory.subarray(0, wanted) : takeBuffer(wanted));
      const { bytes, totalBytes } = await chunks.get(id, offset, length, take, isStream);
      if (bytes.length > 0) {
        this.#check(at, bytes.length);
        const isInPlace = bytes.buffer === memory.buffer;
        if (!isInPlace) memory.set(bytes);
        await this.#transfer("place", buffer, isInPlace ? bytes.byteOffset - memory.byteOffset : 0, bytes.length, at);
      }
      return { totalBytes, placed: bytes.length };
    });
  }

  /** Takes ownership of the descriptor. The buffer stays untouched, and only bounds the open files. */
  #placeFile(buffer: TransferBuffer, file: FileRange, bytes: number, at: number): Promise<void> {
    try {
      this.#check(at, bytes);
    } catch (error) {
      closeSync(file.fd);
      throw error;
    }
    return this.#transfer("place", buffer, 0, bytes, at, file);
  }

  /** Fetches a body, and writes it back directly after the original. */
  async probe(body: RdmaBody): Promise<void> {
    this.#check(body.at, 2 * body.bytes);
    await this.#withBuffer(body.bytes, async (buffer) => {
      await this.#transfer("fetch", buffer, 0, body.bytes, body.at);
      this.#verify(buffer.bytes.subarray(0, body.bytes), body);
      await this.#transfer("place", buffer, 0, body.bytes, body.at + body.bytes);
    });
  }

  async #withBuffer<T>(bodyBytes: number, use: (buffer: TransferBuffer) => Promise<T>): Promise<T> {
    const buffer = await this.#thread.buffers.take(this.#tenant, Math.min(BUFFER_MAX_BYTES, bodyBytes + SLACK_BYTES));
    try {
      if (this.#isClosed) throw new NodeError("fabric", "the peer has disconnected");
      const result = await use(buffer);
      buffer.release();
      return result;
    } catch (error) {
      if (error instanceof StalledTransfer) {
        buffer.stall();
        void error.ended.then(buffer.release);
      } else buffer.release();
      throw error;
    }
  }

  /** @param from an offset in the buffer @param at an offset in the client's memory */
  #transfer(
    direction: "place" | "fetch",
    buffer: TransferBuffer,
    from: number,
    bytes: number,
    at: number,
    file?: FileRange,
  ): Promise<void> {
    const local = { segment: buffer.segment.address, offset: buffer.offset + from, file };
    return this.#thread.transfer({ peer: this.#id, direction, ...local, bytes, address: this.#base + BigInt(at), key: this.#key });
  }

  #check(at: number, bytes: number): void {
    if (at + bytes > this.#bytes)
      throw new NodeError("bad_request", `${bytes} bytes at offset ${at} exceed the registered memory of ${this.#bytes} bytes`);
  }

  /** Returns the CRC32 of an authentic body. Computing both in one pass over the memory halves their cost. @throws NodeError "fabric" */
  #verify(bytes: Uint8Array, { counter, mac }: RdmaBody): number {
    const expected = new BodyMac(this.#macKey, counter);
    let crc = 0;
    for (let at = 0; at < bytes.length; at += VERIFIED_PART_BYTES) {
      const part = bytes.subarray(at, at + VERIFIED_PART_BYTES);
      crc = Bun.hash.crc32(part, crc);
      expected.add(part);
    }
    // Closing wipes the key, after which anyone could compute the MAC.
    if (this.#isClosed || Buffer.compare(expected.finish(), mac) !== 0) throw new NodeError("fabric", "an RDMA body failed authentication");
    return crc;
  }

  close(): void {
    this.#isClosed = true;
    this.#thread.forget(this.#id);
    this.#macKey.fill(0);
  }
}

function word(bytes: Uint8Array): bigint {
  return new DataView(bytes.buffer, bytes.byteOffset).getBigUint64(0);
}
