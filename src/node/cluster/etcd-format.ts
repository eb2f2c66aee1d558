/** Which form of what keys.ts lists is in etcd. A node that took another one for its own would see a cluster without its last changes. */
import type { EtcdClient } from "./etcd/client.ts";

/** 1: logs below log/ and head/, and no key that says so. 2: no appends in the logs; it becomes 3 as it is. */
const FORMAT_VERSION = 3;
const UPGRADABLE_VERSION = 2;

/** Before anything is read or changed there; an etcd without any gets the present form. @throws Error, one line; GrpcError */
export async function requireEtcdFormat(etcd: Pick<EtcdClient, "get" | "list" | "txn">, prefix: string): Promise<void> {
  const key = `${prefix}format`;
  const isFirst = (await etcd.list(`${prefix}head/`, { keysOnly: true })).values.length > 0;
  if (!isFirst) await etcd.txn([{ key, modRevision: 0 }], [{ put: key, value: String(FORMAT_VERSION) }]);
  const version = isFirst ? 1 : Number(Buffer.from((await etcd.get(key))?.value ?? []).toString());
  if (version === FORMAT_VERSION) return;
  if (version === UPGRADABLE_VERSION) {
    const running = (await etcd.list(`${prefix}node/`, { keysOnly: true })).values.map((node) => node.key.slice(`${prefix}node/`.length));
    const value = String(running.length === 0 ? FORMAT_VERSION : version);
    // It fails where another new node was faster: that one may be among those that run.
    const { succeeded } = await etcd.txn([{ key, value: String(version) }], [{ put: key, value }]);
    if (!succeeded) return await requireEtcdFormat(etcd, prefix);
    if (running.length === 0) return;
    throw new Error(
      `nodes of an older kiseki are running (${running.join(", ")}) and can't read what this one writes: stop them all first`,
    );
  }
  const remedy =
    version < FORMAT_VERSION
      ? "start its nodes with the kiseki that wrote it, and copy the files from a mount into a new cluster of this one"
      : "use a newer kiseki";
  throw new Error(`etcd has the cluster's metadata in format ${version}, and this kiseki reads format ${FORMAT_VERSION}: ${remedy}`);
}
