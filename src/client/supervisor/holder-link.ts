/**
 * The mount's side of the option `holder`. A holder is a process outside the mount's container or service. It keeps the supervisor's
 * descriptors open, so that `kiseki mount --resume` can continue the mount after both of its processes were killed.
 * docs/internals/HOLDERS.md specifies the message, which holders of other releases and authors read.
 */

import { type BigIntStats, openSync, statSync } from "node:fs";
import { stat } from "node:fs/promises";
import { Ticker } from "#common/async/ticker.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { EAGAIN } from "#ffi/libc/constants.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { sendDescriptors } from "#ffi/libc/fd-passing.ts";

/** How often the socket is checked for a new holder. */
const WATCH_MS = 1_000;
/** A socket queues only ten messages by default. A starting mount waits this long for the holder to read one. */
const FULL_TIMEOUT_MS = 2_000;
const FULL_RETRY_MS = 10;
/** asm-generic/fcntl.h. Such a descriptor can be executed, and needs no permission to read. */
const O_PATH = 0o10000000;

export interface HolderMessage {
  readonly mountpoint: string;
  /** Identifies the memory. It is the session's id at the node, in hexadecimal. */
  readonly id: string;
  /** In a live upgrade, the id of the old process's memory. That one counts until it is over. */
  readonly replaces: string | null;
}

/**
 * A value that changes when another socket is bound to the path.
 * @throws Error if there is none, or if it is another user's, who would get the mount's keys
 */
export function holderIdentity(socket: string): string {
  return identityOf(statSync(socket, { bigint: true, throwIfNoEntry: false }));
}

function identityOf(stat: BigIntStats | undefined): string {
  if (stat?.isSocket() !== true) throw new Error(stat === undefined ? "there is no such socket" : "it is not a socket");
  if (stat.uid !== 0n && stat.uid !== BigInt(process.geteuid?.() ?? 0)) throw new Error(`it belongs to user ${stat.uid}`);
  return `${stat.dev} ${stat.ino} ${stat.ctimeNs}`;
}

/** Returns false if the receiver's queue is full. @throws LibcError, and the system's errors */
export function trySend(socket: string, message: object, fds: readonly number[]): boolean {
  try {
    withSocketPath(socket, (path) => sendDescriptors(path, fds, JSON.stringify(message)));
    return true;
  } catch (error) {
    if (error instanceof LibcError && error.errno === EAGAIN) return false;
    throw error;
  }
}

export class HolderLink {
  readonly #socket: string;
  readonly #message: HolderMessage;
  readonly #fds: readonly number[];
  readonly #log: Logger;
  readonly #ticker: Ticker;
  /** The identity of the socket that has the descriptors. */
  #holder: string | null = null;
  #failure: string | null = null;
  #isChecking = false;
  #isStopped = false;

  /** Sends the descriptors now, and to each later holder. A mount serves without a holder too, so failures are only logged. */
  constructor(socket: string, message: HolderMessage, fds: { readonly device: number; readonly memory: number }, log: Logger) {
    this.#socket = socket;
    this.#message = message;
    // Only this binary is sure to understand the memory, and its file may be gone with the container.
    this.#fds = [fds.device, fds.memory, openSync("/proc/self/exe", O_PATH)];
    this.#log = log;
    this.#send(() => holderIdentity(socket), FULL_TIMEOUT_MS);
    this.#ticker = new Ticker(WATCH_MS, () => void this.#check());
  }

  /** Looks for a new holder off the main thread, because the socket's filesystem may hang. */
  async #check(): Promise<void> {
    if (this.#isChecking) return;
    this.#isChecking = true;
    const found = await stat(this.#socket, { bigint: true }).catch(() => undefined);
    this.#isChecking = false;
    if (!this.#isStopped) this.#send(() => identityOf(found), 0);
  }

  #send(identify: () => string, timeoutMs: number): void {
    try {
      const holder = identify();
      // The owner is checked again, since the result of #check() may be old.
      if (holder === this.#holder || holder !== holderIdentity(this.#socket)) return;
      for (const deadline = performance.now() + timeoutMs; !trySend(this.#socket, this.#message, this.#fds); Bun.sleepSync(FULL_RETRY_MS))
        if (performance.now() >= deadline) throw new Error("it does not read its messages");
      if (this.#holder !== null || this.#failure !== null)
        this.#log.info({ holder: this.#socket }, "the holder has this mount's descriptors");
      [this.#holder, this.#failure] = [holder, null];
    } catch (error) {
      const why = messageOf(error);
      if (why !== this.#failure)
        this.#log.warn(
          { holder: this.#socket, why },
          "cannot reach the holder: until then, this mount fails if both of its processes are killed",
        );
      this.#failure = why;
    }
  }

  /** Call it before the device is closed, whose number may then be reused. The holder learns of the mount's end from the memory. */
  stop(): void {
    this.#isStopped = true;
    this.#ticker.stop();
  }
}
