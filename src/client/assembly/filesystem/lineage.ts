/**
 * The identities of directories (client/control/lineage.ts). They are equal in every client, whatever it calls the node, the namespace or the path.
 * They differ in a snapshot, and on a second node that was restored from a backup.
 */
import type { Lineage } from "#client/control/lineage.ts";
import type { FileId } from "#client/crypto/file-id.ts";
import { SYNTHETIC_INO_MIN } from "#client/fs/snapshots/snapshot-directories.ts";
import type { Volume } from "#client/fs/volume.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { OpenedFilesystem } from "./open-filesystem.ts";

/** The most identities that fit into an extended attribute. The limit also ends a cycle of parents, which concurrent renames can show. */
const IDENTITIES_MAX = 2_048;

/** A hash, because a part of the file id is in the file's handle. */
function identityOf({ client }: OpenedFilesystem, volume: Volume, fileId: FileId): string {
  return Bun.hash.wyhash(`${client.node.knownStore?.instance} ${volume.name} ${fileId}`).toString(16);
}

/** @throws FsError */
export async function identitiesOf(opened: OpenedFilesystem, ino: number): Promise<string[]> {
  if (ino >= SYNTHETIC_INO_MIN) return [];
  if (ino === ROOT_INO)
    return Array.from(opened.volumes.values().take(IDENTITIES_MAX), (volume) =>
      identityOf(opened, volume, volume.namespace.shard.rootFileId),
    );
  const { volume, number } = opened.filesystem.locate(ino);
  return [identityOf(opened, volume, (await volume.namespace.get(number)).fileId)];
}

/** @throws FsError */
export async function ancestorsOf(opened: OpenedFilesystem, ino: number): Promise<string[]> {
  if (ino >= SYNTHETIC_INO_MIN || ino === ROOT_INO) return [];
  const { volume, number } = opened.filesystem.locate(ino);
  const ancestors: string[] = [];
  for (let inode = await volume.namespace.get(number); inode.stored.parent !== 0 && ancestors.length < IDENTITIES_MAX;) {
    inode = await volume.namespace.get(inode.stored.parent);
    ancestors.push(identityOf(opened, volume, inode.fileId));
  }
  return ancestors;
}

/** @throws FsError */
export async function lineageOf(opened: OpenedFilesystem, ino: number): Promise<Lineage> {
  return { identities: await identitiesOf(opened, ino), ancestors: await ancestorsOf(opened, ino) };
}
