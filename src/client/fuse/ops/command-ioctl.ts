/** Carries a user's command to the Vfs, and its response back in parts (client/control/user-commands.ts). */

import { FRAME_BYTES, FRAME_HEADER_BYTES } from "#client/control/user-commands.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import type { HandleId } from "#client/fs/posix/vfs.ts";
import { FUSE_IOCTL_DIR, fuse_ioctl_in } from "#ffi/libfuse3/kernel.ts";
import { BODY, type RequestReader } from "../wire/requests.ts";
import type { OperationContext } from "./operation-context.ts";

const PART_MAX_BYTES = FRAME_BYTES - FRAME_HEADER_BYTES;

/** PID_MAX_LIMIT. */
const PIDS = 2 ** 22;
/** Keeps the key a safe integer, also for UNKNOWN_ID. */
const USERS = 2 ** 31 - 1;
/** Unfetched responses on an immutable mount, which never learns that a directory was closed. */
const UNOWNED_RESPONSES_MAX = 16;

/** An immutable mount has no handles, so there a negative number stands for the user and thread. */
function responseKey(request: RequestReader): HandleId {
  return request.u64(BODY + fuse_ioctl_in.fh) || -1 - ((request.uid % USERS) * PIDS + request.pid);
}

export async function sendCommand({ command, request, caller, responses, writeAccess }: OperationContext): Promise<Uint8Array> {
  const isDirectory = (request.u32(BODY + fuse_ioctl_in.flags) & FUSE_IOCTL_DIR) !== 0;
  if (command === null || !isDirectory) throw new FsError("ENOTTY");
  const frameAt = BODY + fuse_ioctl_in.SIZE;
  const bytes = request.u32(frameAt);
  if (request.u32(BODY + fuse_ioctl_in.in_size) !== FRAME_BYTES || bytes > PART_MAX_BYTES) throw new FsError("EINVAL");
  const handle = responseKey(request);
  const text = Buffer.from(request.data(frameAt + FRAME_HEADER_BYTES, bytes)).toString();
  const [oldest] = responses.keys();
  if (handle < 0 && oldest !== undefined && responses.size >= UNOWNED_RESPONSES_MAX) responses.delete(oldest);
  // Only a descriptor that is still open when the command ends keeps its response.
  responses.set(handle, Buffer.alloc(0));
  try {
    return nextPart(responses, handle, Buffer.from(await command(caller().identify(), request.ino, text, writeAccess)));
  } catch (error) {
    responses.delete(handle);
    throw error;
  }
}

/** @throws FsError ENODATA: there is no response, for example because another process now serves the mount */
export function fetchResponse({ request, responses }: OperationContext): Uint8Array {
  const handle = responseKey(request);
  const rest = responses.get(handle);
  if (rest === undefined) throw new FsError("ENODATA");
  return nextPart(responses, handle, rest);
}

function nextPart(responses: OperationContext["responses"], handle: HandleId, response: Buffer): Uint8Array {
  const [part, rest] = [response.subarray(0, PART_MAX_BYTES), response.subarray(PART_MAX_BYTES)];
  if (responses.delete(handle) && rest.length > 0) responses.set(handle, rest);
  const header = Buffer.alloc(FRAME_HEADER_BYTES);
  header.writeUInt32LE(rest.length, header.writeUInt32LE(part.length));
  return Buffer.concat([header, part]);
}
