/** A non-blocking socket with queues of spans to send and to receive. The kernel copies each span's bytes straight from or to their place. */
import type { Pointer } from "bun:ffi";
import { MIB } from "#common/protocol/limits.ts";
import type { FileRange } from "#ffi/fabric-endpoint.ts";
import { EAGAIN, EINTR } from "#ffi/libc/constants.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { asPointer, close, read } from "#ffi/libc/libc.ts";
import { type Epoll, send, sendFile } from "#ffi/libc/sockets.ts";

/** Bytes in each direction for one call of advance(). Other connections and the event loop get their turn after a fraction of a millisecond. */
const TURN_BYTES = MIB;

/** Mapped memory, an array, or part of a file. */
export type Source = Pointer | Uint8Array | FileRange;

interface Span<Place> {
  readonly place: Place;
  readonly length: number;
  readonly onDone: (() => void) | undefined;
  done: number;
}

export class ByteStream {
  readonly fd: number;
  readonly #epoll: Epoll;
  readonly #sends: Span<Source>[] = [];
  readonly #receives: Span<Pointer>[] = [];
  /** Whether the socket may accept bytes. It is false after EAGAIN, until epoll reports the socket. */
  #maySend = true;
  #mayReceive = true;

  /** Takes ownership of `fd`. @throws LibcError, after closing it */
  constructor(fd: number, epoll: Epoll) {
    this.fd = fd;
    this.#epoll = epoll;
    try {
      epoll.add(fd);
    } catch (error) {
      close(fd);
      throw error;
    }
  }

  /** Spans that are not completely sent. */
  get unsentCount(): number {
    return this.#sends.length;
  }

  /** Whether advance() has work that epoll will not report. */
  get canAdvance(): boolean {
    return (this.#maySend && this.#sends.length > 0) || (this.#mayReceive && this.#receives.length > 0);
  }

  send(place: Source, length: number, onDone?: () => void): void {
    this.#sends.push({ place, length, onDone, done: 0 });
  }

  receive(place: Pointer, length: number, onDone: () => void): void {
    this.#receives.push({ place, length, onDone, done: 0 });
  }

  /** Epoll has reported the socket. */
  wake(): void {
    this.#maySend = true;
    this.#mayReceive = true;
  }

  /** @throws Error, also from a callback: the stream must be closed */
  advance(sendBytes = TURN_BYTES): void {
    if (this.#mayReceive) this.#mayReceive = turn(this.#receives, this.#receiveSome, TURN_BYTES);
    if (this.#maySend) this.#maySend = turn(this.#sends, this.#sendSome, sendBytes);
  }

  readonly #receiveSome = ({ place, done }: Span<Pointer>, length: number): number => read(this.fd, asPointer(place + done), length);

  readonly #sendSome = ({ place, done }: Span<Source>, length: number): number => {
    if (typeof place === "number") return send(this.fd, asPointer(place + done), length, false);
    if (place instanceof Uint8Array) return send(this.fd, place.subarray(done), length, this.#sends.length > 1);
    return sendFile(this.fd, place.fd, place.position + done, length);
  };

  /** No span is touched afterwards. */
  close(): void {
    this.#epoll.remove(this.fd);
    close(this.fd);
  }
}

/** Works on the queue for one turn. Returns false if the socket would block. @throws Error */
function turn<Place>(queue: Span<Place>[], transfer: (span: Span<Place>, length: number) => number, maxBytes: number): boolean {
  for (let bytes = 0, span = queue[0]; span !== undefined && bytes < maxBytes; span = queue[0]) {
    const count = transfer(span, Math.min(span.length - span.done, 2 * TURN_BYTES));
    if (count === -EAGAIN) return false;
    if (count === -EINTR) continue;
    if (count < 0) throw new LibcError("transfer", -count);
    if (count === 0) throw new Error("unexpected end of data");
    bytes += count;
    span.done += count;
    if (span.done < span.length) continue;
    queue.shift();
    span.onDone?.();
  }
  return true;
}
