/** Opens a namespace for a mount. The first client creates the root directory, because the node cannot encrypt it. */

import type { FileId } from "#client/crypto/file-id.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { now } from "../posix/clock.ts";
import { FsError } from "../posix/errno.ts";
import { emptyAttributes, FileType, type InodeAttributes } from "../records/inode-record.ts";
import { setBirthUs } from "../records/spare-fields.ts";
import { inodePut } from "./inode-change.ts";
import type { NamespaceCache } from "./namespace.ts";

const ROOT_PERMISSIONS = 0o755;

/** The attributes of a new root directory. */
export function newRoot(fileId: FileId, owner: { uid: number; gid: number }): InodeAttributes {
  const { sec, nsec } = now();
  const attributes = {
    ...emptyAttributes(fileId, FileType.DIRECTORY | ROOT_PERMISSIONS, sec, nsec),
    uid: owner.uid,
    gid: owner.gid,
    nlink: 1,
  };
  setBirthUs(attributes, sec * 1e6 + Math.floor(nsec / 1_000));
  return attributes;
}

/** Fetches the root directory, or creates it for `owner`, unless that is null. */
export async function openRoot(namespace: NamespaceCache, owner: { uid: number; gid: number } | null): Promise<void> {
  try {
    await namespace.fetch(ROOT_INO);
    namespace.shard.noteState();
    return;
  } catch (error) {
    if (!(error instanceof FsError && error.code === "ESTALE")) throw error;
  }
  if (owner === null) return;
  const attributes = newRoot(namespace.shard.rootFileId, owner);
  // If two clients race, one creates it and both fetch it.
  await namespace.shard.commit({
    checks: [{ kind: "absent", key: inodeKey(ROOT_INO) }],
    puts: [inodePut(ROOT_INO, attributes)],
  });
  namespace.shard.noteState();
  await namespace.fetch(ROOT_INO);
}
