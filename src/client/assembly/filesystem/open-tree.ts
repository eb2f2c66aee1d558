/** Arranges a client's namespaces in one tree. */
import { Filesystem, type FilesystemOptions } from "#client/fs/filesystem.ts";
import { MountRoot } from "#client/fs/mount-root.ts";
import { type NodeCalls, toFsError } from "#client/fs/shard/node-calls.ts";
import { withOutageFallback } from "#client/fs/shard/outage-fallback.ts";
import type { Volume } from "#client/fs/volume.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import type { Client } from "../open-client.ts";

/** One namespace is mounted directly. Several or all get a directory each, and those in `order` keep their indexes. */
export async function openTree(
  calls: NodeCalls,
  { names, namespaces, owner, staging }: Client,
  order: readonly string[],
  open: (ns: string, index: number) => Promise<Volume>,
  shared: Omit<FilesystemOptions, "volumes" | "root">,
): Promise<Filesystem> {
  const existing = async (): Promise<string[]> => (await names.list(calls)).map(({ ns }) => ns);
  // A mount that starts without a node knows only the namespaces of its datasets.
  const staged = calls.connected ? [] : (staging?.calls.namespaces.filter((ns) => names.isListable(ns)) ?? []);
  const known = names.lastListed ?? (staged.length > 0 ? staged : await existing());
  if (namespaces !== "all") {
    for (const ns of namespaces) {
      if (known.includes(ns)) continue;
      const name = names.nameOf(ns);
      if (!calls.connected)
        throw new TransportError("unreachable", `no storage node can be reached, and the pool holds nothing of namespace ${name}`);
      throw new NodeError("not_found", `no namespace ${name}: create it with "kiseki namespace create ${name}"`);
    }
    const [only] = namespaces;
    if (namespaces.length === 1 && only !== undefined) return new Filesystem({ volumes: [await open(only, 0)], root: null, ...shared });
  }
  const shown = async (): Promise<readonly string[]> =>
    namespaces === "all" ? await existing().catch((error) => Promise.reject(toFsError(error, "namespaceList"))) : namespaces;
  const recent = async (): Promise<readonly string[]> => {
    const last = namespaces === "all" ? names.lastListed : namespaces;
    return await (last === null ? shown() : withOutageFallback(calls.outage, shown, () => last));
  };
  const root = new MountRoot({ namespaces: shown, recentNamespaces: recent, nameOf: (ns) => names.nameOf(ns), open, owner });
  await root.openInOrder(order);
  for (const ns of namespaces === "all" ? known : namespaces) await root.open(ns);
  return new Filesystem({ volumes: [], root, ...shared });
}
