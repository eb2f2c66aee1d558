/**
 * `kiseki csi holder`: keeps the descriptors of a machine's mounts open, in a pod of its own. It never reads from a device, and of the memory
 * only whether the mount is over, so it needs no privilege and no pid namespace in common with the mounts.
 */
import { lstatSync, mkdirSync, renameSync, rmSync } from "node:fs";
import { dirname } from "node:path";
import { holderIdentity } from "#client/supervisor/holder-link.ts";
import { isOver } from "#client/supervisor/memory-header.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { orDefault } from "#common/or-default.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { type DescriptorMessage, DescriptorSocket } from "#ffi/libc/fd-passing.ts";
import { raiseOpenFilesLimit } from "#ffi/libc/rlimit.ts";
import { HeldMount, parseMessage, requestSchema, send, temporarySocketPath } from "./held-mount.ts";

/** The kernel keeps a queued message's descriptors open, so this delays only responses. */
const POLL_MS = 100;
/** How often each mount's memory is read, to release those that are over. */
const RELEASE_MS = 1_000;
/** A new process's memory is dropped if the old one's is not over after this. The last step of a live upgrade has at most 30 s. */
const HANDOVER_TIMEOUT_MS = 60_000;

interface Entry {
  readonly mount: HeldMount;
  readonly sinceMs: number;
}

export class Holder {
  readonly #path: string;
  readonly #socket: DescriptorSocket;
  readonly #log: Logger;
  /** The held mounts, by id. */
  readonly #entries = new Map<string, Entry>();
  /** The identity of this holder's socket, and of the latest one that has all of its mounts. */
  readonly #identity: string;
  #supplied: string;
  #releasedAtMs = 0;

  /** Takes the socket over from any earlier holder. @throws CommandError */
  constructor(path: string, log: Logger) {
    this.#path = path;
    this.#log = log;
    raiseOpenFilesLimit();
    // Anyone who can write to the socket can ask for the mounts' keys.
    process.umask(0o077);
    try {
      if (lstatSync(path, { throwIfNoEntry: false })?.isSocket() === false) throw new Error("it exists and is not a socket");
      mkdirSync(dirname(path), { recursive: true });
      const temporary = temporarySocketPath(path);
      this.#socket = withSocketPath(temporary, (short) => new DescriptorSocket(short));
      renameSync(temporary, path);
      this.#identity = holderIdentity(path);
    } catch (cause) {
      throw new CommandError(ExitStatus.failure, `cannot listen on ${path}: ${messageOf(cause)}`, { cause });
    }
    this.#supplied = this.#identity;
  }

  /** After `stop`, returns when no mount is left, or when another holder has them all. */
  async run(stop: AbortSignal): Promise<void> {
    this.#log.info({ socket: this.#path }, "the holder is ready");
    stop.addEventListener("abort", () => this.#log.info({ mounts: this.#entries.size }, "stopping once no mount depends on this holder"));
    // One step at a time, so that no descriptor is closed while it waits to be sent.
    for (; ; await Bun.sleep(POLL_MS)) {
      for (let received = this.#socket.receiveMessage(); received !== null; received = this.#socket.receiveMessage())
        await this.#handle(received);
      if (!stop.aborted && performance.now() - this.#releasedAtMs < RELEASE_MS) continue;
      this.#releasedAtMs = performance.now();
      this.#releaseEnded();
      const hasSuccessor = await this.#supplySuccessor();
      if (stop.aborted && (hasSuccessor || this.#entries.size === 0)) break;
    }
    if (this.#identityAtPath() === this.#identity) rmSync(this.#path, { force: true });
  }

  async #handle(received: DescriptorMessage): Promise<void> {
    const mount = HeldMount.of(received);
    if (mount !== null) return this.#hold(mount);
    const request = parseMessage(requestSchema, received.text);
    if (request === null) return this.#log.warn({}, "ignoring a message that is neither a mount's nor a plugin's");
    this.#releaseEnded();
    const current = [...this.#entries.values()].filter((entry) => !this.#isWaiting(entry));
    try {
      for (const { mount } of current) await send(request.sendTo, mount.message, mount.fds);
      await send(request.sendTo, { count: current.length });
    } catch (error) {
      this.#log.warn({ why: messageOf(error) }, "cannot respond to a plugin");
    }
  }

  #hold(mount: HeldMount): void {
    const { id, replaces, mountpoint } = mount.message;
    if (isOver(mount.memory)) {
      mount[Symbol.dispose]();
      return;
    }
    const known = this.#entries.get(id);
    if (known === undefined) this.#log.info({ mountpoint }, "holding a mount");
    known?.mount[Symbol.dispose]();
    this.#entries.set(id, { mount, sinceMs: performance.now() });
    // An old process deals with one new process at a time, so any earlier one has failed.
    for (const [otherId, other] of this.#entries)
      if (replaces !== null && otherId !== id && other.mount.message.replaces === replaces) this.#release(other);
  }

  /** Whether the entry belongs to a new process, to which the old one has not handed the mount over yet. */
  #isWaiting({ mount: { message } }: Entry): boolean {
    return message.replaces !== null && this.#entries.has(message.replaces);
  }

  #releaseEnded(): void {
    for (const entry of this.#entries.values()) if (isOver(entry.mount.memory)) this.#release(entry);
    for (const entry of this.#entries.values())
      if (this.#isWaiting(entry) && performance.now() - entry.sinceMs > HANDOVER_TIMEOUT_MS) this.#release(entry);
  }

  #release({ mount }: Entry): void {
    const { id, mountpoint } = mount.message;
    this.#entries.delete(id);
    mount[Symbol.dispose]();
    const isReplaced = [...this.#entries.values()].some((other) => other.mount.message.mountpoint === mountpoint);
    if (!isReplaced) this.#log.info({ mountpoint }, "released a mount that has ended");
  }

  #identityAtPath(): string | null {
    return orDefault(null, () => holderIdentity(this.#path));
  }

  /** A killed mount cannot send its descriptors to a later holder itself. Returns whether such a holder has them. */
  async #supplySuccessor(): Promise<boolean> {
    const identity = this.#identityAtPath();
    if (identity === null || identity === this.#identity) return false;
    try {
      if (identity !== this.#supplied) for (const { mount } of this.#entries.values()) await send(this.#path, mount.message, mount.fds);
    } catch {
      // The other holder has died. Its next start binds another socket.
      return false;
    }
    if (identity !== this.#supplied) this.#log.info({ mounts: this.#entries.size }, "another holder has the socket and the mounts");
    this.#supplied = identity;
    return true;
  }
}
