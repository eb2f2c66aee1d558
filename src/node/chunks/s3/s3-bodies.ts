/**
 * Sends and receives the bodies of chunks in pieces. fetch would put each whole body into new memory, whose page faults take a quarter of
 * a transfer's CPU time.
 */
import { freeMemory } from "#common/process/free-memory.ts";
import { KIB, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { takeBuffer } from "#common/transport/buffer-pool.ts";
import { TRAILER_BYTES } from "../trailer.ts";

/** The allocator reuses memory of up to this size, so a smaller body stays whole. */
const PIECE_BYTES = 256 * KIB;

/** Whether a body of this length is sent in pieces. Its memory is then free for reuse as soon as the exchange has ended. */
export function isSentInPieces(length: number): boolean {
  return length > PIECE_BYTES;
}

/**
 * The body for fetch, which needs a Content-Length because S3 refuses a chunked one. fetch copies each piece when it gets it, and gets
 * none once `hasEnded` is true.
 */
export function inPieces(body: Uint8Array<ArrayBuffer>, hasEnded: () => boolean): Uint8Array<ArrayBuffer> | ReadableStream<Uint8Array> {
  if (!isSentInPieces(body.length)) return body;
  let sentBytes = 0;
  const pull = (controller: ReadableStreamDefaultController<Uint8Array>): void => {
    if (hasEnded()) throw new Error("the exchange has ended");
    controller.enqueue(body.subarray(sentBytes, sentBytes + PIECE_BYTES));
    sentBytes += PIECE_BYTES;
    if (sentBytes >= body.length) controller.close();
  };
  // A piece in the stream's queue would be a view of memory that may be reused before fetch takes it.
  return new ReadableStream({ pull }, { highWaterMark: 0 });
}

/** A response's body. A large range of an object lies in a pooled buffer, which the caller may return with giveBuffer. */
export async function receive(response: Response): Promise<Uint8Array> {
  const { status, headers } = response;
  const length = Number(headers.get("content-length"));
  const isLargeRange = status === 206 && length > PIECE_BYTES && length <= SEALED_CHUNK_MAX_BYTES + TRAILER_BYTES;
  if (!isLargeRange || headers.has("content-encoding") || response.body === null) return await response.bytes();
  const memory = takeBuffer(length);
  let receivedBytes = 0;
  for await (const piece of response.body) {
    memory.set(piece, receivedBytes);
    receivedBytes += piece.length;
    // A piece may be a view of memory that holds the next one too.
    if (piece.length === piece.buffer.byteLength) freeMemory(piece);
  }
  return memory.subarray(0, receivedBytes);
}
