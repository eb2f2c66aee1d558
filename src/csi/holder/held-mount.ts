/**
 * The messages on the holder's socket. A mount sends its descriptors (client/supervisor/holder-link.ts). A plugin sends
 * {"sendTo": SOCKET}, and gets there a message of the same form for each mount that could be resumed, and then {"count": N}.
 * Holder and plugin can be of different releases, and ignore what they do not know.
 */

import { randomBytes } from "node:crypto";
import { closeSync, fstatSync, rmSync } from "node:fs";
import { constants } from "node:os";
import { dirname, join } from "node:path";
import { z } from "zod";
import { type HolderMessage, holderIdentity, trySend } from "#client/supervisor/holder-link.ts";
import { pollUntil } from "#common/async/poll.ts";
import { orDefault } from "#common/or-default.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { type DescriptorMessage, DescriptorSocket } from "#ffi/libc/fd-passing.ts";

/** The other side needs milliseconds, unless it is stopped. */
const TIMEOUT_MS = 10_000;
const POLL_MS = 5;

const mountSchema: z.ZodType<HolderMessage> = z.looseObject({ mountpoint: z.string(), id: z.string(), replaces: z.string().nullable() });
export const requestSchema = z.object({ sendTo: z.string() });
const endSchema = z.object({ count: z.int() });

export function parseMessage<T>(schema: z.ZodType<T>, text: string): T | null {
  return orDefault(null, () => schema.parse(JSON.parse(text)));
}

/** Owns the descriptors of one message. */
export class HeldMount implements Disposable {
  readonly message: HolderMessage;
  readonly fds: readonly [device: number, memory: number, program: number];
  readonly device: number;
  readonly memory: number;

  private constructor(message: HolderMessage, fds: HeldMount["fds"]) {
    this.message = message;
    this.fds = fds;
    [this.device, this.memory] = fds;
  }

  /** The mount that a message carries. For any other message, it closes the descriptors and returns null. */
  static of({ text, fds }: DescriptorMessage): HeldMount | null {
    const message = parseMessage(mountSchema, text);
    const [device, memory, program] = fds;
    if (message !== null && device !== undefined && memory !== undefined && program !== undefined && fstatSync(memory).isFile())
      return new HeldMount(message, [device, memory, program]);
    for (const fd of fds) closeSync(fd);
    return null;
  }

  [Symbol.dispose](): void {
    for (const fd of this.fds) closeSync(fd);
  }
}

/** Waits while the receiver's queue is full. @throws Error */
export async function send(socket: string, message: object, fds: readonly number[] = []): Promise<void> {
  if (!(await pollUntil(() => trySend(socket, message, fds), { everyMs: POLL_MS, timeoutMs: TIMEOUT_MS })))
    throw new Error(`${socket}: its process does not read its messages`);
}

/** A name next to `socket`, which every container that has that socket can reach. */
export function temporarySocketPath(socket: string): string {
  return join(dirname(socket), `.${randomBytes(8).toString("hex")}`);
}

/** Copies of the holder's descriptors, which `owner` closes. null: no holder runs. @throws Error if it does not respond */
export async function fetchHeldMounts(holder: string, owner: DisposableStack): Promise<HeldMount[] | null> {
  try {
    holderIdentity(holder);
  } catch {
    return null;
  }
  const path = temporarySocketPath(holder);
  try {
    using socket = withSocketPath(path, (short) => new DescriptorSocket(short));
    await send(holder, { sendTo: path });
    return await receiveMounts(socket, holder, owner);
  } catch (error) {
    if (error instanceof LibcError && error.errno === constants.errno.ECONNREFUSED) return null;
    throw error;
  } finally {
    rmSync(path, { force: true });
  }
}

async function receiveMounts(socket: DescriptorSocket, holder: string, owner: DisposableStack): Promise<HeldMount[]> {
  const mounts: HeldMount[] = [];
  const receiveAll = (): boolean => {
    for (let received = socket.receiveMessage(); received !== null; received = socket.receiveMessage()) {
      const mount = HeldMount.of(received);
      if (mount !== null) mounts.push(owner.use(mount));
      const end = parseMessage(endSchema, received.text);
      if (end === null) continue;
      // The kernel drops descriptors beyond this process's limit.
      if (end.count !== mounts.length)
        throw new Error(`${holder}: got ${mounts.length} of ${end.count} mounts; raise the limit on open files`);
      return true;
    }
    return false;
  };
  if (await pollUntil(receiveAll, { everyMs: POLL_MS, timeoutMs: TIMEOUT_MS })) return mounts;
  throw new Error(`${holder}: the holder does not respond; see its log`);
}
