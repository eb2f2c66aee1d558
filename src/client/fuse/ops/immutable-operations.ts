/**
 * The operations that differ on an immutable mount. It keeps no state for open files. After one ENOSYS the kernel stops sending that
 * request and its release, and caches pages and listings across opens (fuse_file_open() in fs/fuse/file.c).
 */
import { FsError } from "#client/fs/posix/errno.ts";
import { IMMUTABLE_OPEN, NO_HANDLE } from "#client/fs/posix/vfs.ts";
import { bytesOf } from "../wire/replies.ts";
import { OPERATIONS, type Operation } from "./operations.ts";
import { readImmutable } from "./read.ts";

function declineIf(isUnneeded: boolean): void {
  if (isUnneeded) throw new FsError("ENOSYS");
}

function doNothing(name: Operation["name"]): Operation {
  return { name, call: () => undefined, reply: ({ replies }, req) => replies.ok(req) };
}

const OVERRIDES: readonly Operation[] = [
  {
    name: "open",
    call: ({ maySkip }) => declineIf(maySkip("noOpen")),
    reply: ({ replies }, req) => replies.opened(req, IMMUTABLE_OPEN),
  },
  {
    name: "opendir",
    call: ({ maySkip }) => declineIf(maySkip("noOpendir")),
    reply: ({ replies }, req) => replies.openedDirectory(req, NO_HANDLE, "keep"),
  },
  { name: "read", call: readImmutable, reply: ({ replies }, req, result) => replies.pieces(req, result), moved: bytesOf },
  { ...doNothing("flush"), call: () => declineIf(true) },
  doNothing("fsync"),
  doNothing("release"),
  doNothing("releasedir"),
];

export const IMMUTABLE_OPERATIONS: readonly Operation[] = OPERATIONS.map(
  (operation) => OVERRIDES.find(({ name }) => name === operation.name) ?? operation,
);
