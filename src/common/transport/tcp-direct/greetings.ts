/** The node's tcp-direct connections that have not sent their token yet. Anyone can open one, so their number and lifetime are limited. */
import { MappedMemory } from "#ffi/libc/memory.ts";
import type { Epoll } from "#ffi/libc/sockets.ts";
import { ByteStream } from "./byte-stream.ts";
import { TOKEN_BYTES } from "./wire.ts";

/** Beyond this number of connections, the oldest is closed. A client sends its token as soon as it has connected. */
const CONNECTIONS_MAX = 32;
const TOKEN_MS = 3_000;

interface Greeting {
  readonly stream: ByteStream;
  readonly acceptedMs: number;
  /** The offset of the connection's token in the memory for tokens. */
  readonly at: number;
  hasToken: boolean;
}

export class Greetings {
  readonly #onToken: (token: string, stream: ByteStream) => boolean;
  readonly #tokens = new MappedMemory(CONNECTIONS_MAX * TOKEN_BYTES);
  readonly #free = Array.from({ length: CONNECTIONS_MAX }, (_, i) => i * TOKEN_BYTES);
  /** The pending greetings, by descriptor, oldest first. */
  readonly #greetings = new Map<number, Greeting>();

  /** `onToken` gets the token in hexadecimal, and returns whether it takes the connection over. */
  constructor(onToken: (token: string, stream: ByteStream) => boolean) {
    this.#onToken = onToken;
  }

  /** Takes ownership of `fd`. */
  add(fd: number, epoll: Epoll): void {
    const [oldest] = this.#greetings.values();
    if (this.#free.length === 0 && oldest !== undefined) this.#end(oldest, false);
    let stream: ByteStream;
    try {
      stream = new ByteStream(fd, epoll);
    } catch {
      // The kernel is out of memory. The client falls back to TLS.
      return;
    }
    const greeting = { stream, acceptedMs: performance.now(), at: this.#free.pop() as number, hasToken: false };
    this.#greetings.set(fd, greeting);
    stream.receive(this.#tokens.at(greeting.at), TOKEN_BYTES, () => {
      greeting.hasToken = true;
    });
  }

  streamOf(fd: number): ByteStream | undefined {
    return this.#greetings.get(fd)?.stream;
  }

  advance(): void {
    for (const greeting of this.#greetings.values()) {
      const { stream, at, acceptedMs } = greeting;
      try {
        stream.advance();
      } catch {
        this.#end(greeting, false);
        continue;
      }
      if (greeting.hasToken) this.#end(greeting, this.#onToken(this.#tokens.bytes.toString("hex", at, at + TOKEN_BYTES), stream));
      else if (performance.now() - acceptedMs > TOKEN_MS) this.#end(greeting, false);
    }
  }

  #end({ stream, at }: Greeting, isTakenOver: boolean): void {
    this.#greetings.delete(stream.fd);
    this.#free.push(at);
    if (!isTakenOver) stream.close();
  }

  close(): void {
    for (const greeting of this.#greetings.values()) this.#end(greeting, false);
    this.#tokens.close();
  }
}
