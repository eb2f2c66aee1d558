/**
 * DIR/member binds a data directory to its node. The file is empty until the node first joins its cluster, and has the node's id from then
 * on. So a first start that fails binds the directory to no cluster file and no id.
 */
import { existsSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { readTextFile } from "#common/config/syntax/text-file.ts";
import { listTenants, readCluster } from "#common/pki/cluster.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";

/** The id of the directory's node; "" if it has not joined yet, and null if the directory is no cluster node's. */
function idOf({ member }: DataDirectory): string | null {
  return existsSync(member) ? readTextFile(member).trim() : null;
}

/** etcd would count the directory's copies for two nodes, one of which can never return. @throws Error, one line */
export function requireOwnId(directory: DataDirectory, node: string): void {
  const own = idOf(directory) || node;
  if (own === node) return;
  throw new Error(
    `${directory.path}: belongs to node ${own}, not ${node}; give --node-id ${own}, or an empty data directory for a new node`,
  );
}

/** Deletes what a failed first start has taken from its cluster file. Call it with the directory locked. */
export function forgetFailedStart(directory: DataDirectory, cluster: string): void {
  if (idOf(directory) !== "" || directory.tenantNames().length > 0) return;
  for (const path of [directory.chunksPlace, directory.etcdSeen]) rmSync(path, { force: true });
  const { pki } = directory;
  // A CA that has issued a tenant's credentials is in use, so it stays, and the start refuses the file of another cluster.
  if (!existsSync(pki) || readCluster(pki).cluster === cluster || listTenants(pki).length > 0) return;
  // A crash must not leave a part of the directory. The next creation of the directory deletes this name.
  renameSync(pki, `${pki}.new`);
}

/** Marks the directory as a cluster node's, and keeps any id that it has. */
export function markAsMember({ member }: DataDirectory): void {
  if (!existsSync(member)) writeFileSync(member, "", { flush: true });
}

export function recordId(directory: DataDirectory, node: string): void {
  if (idOf(directory) !== node) replaceFileSync(directory.member, node);
}
