/** DIR/catalog.json: the facts about namespaces that only etcd has. Each node keeps a copy, from which rebuild-etcd.ts restores them. */
import { z } from "zod";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { readStateFile } from "#node/datadir/state-file.ts";
import { Key, parseHas, parseRetired } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";

const catalogSchema = z.object({
  /** Tenants and their names/<tenant> keys. */
  renamed: z.array(z.tuple([z.string(), z.string()])),
  namespaces: z.array(
    z.object({
      /** The namespace, as <tenant>/<namespace>. */
      path: z.string(),
      mark: z.string(),
      /** The time until which a deleted namespace is kept, or null if it is not deleted. */
      untilSec: z.number().nullable(),
      /** Whether some node has changes of the namespace. Replicas have no database of a namespace that was never written. */
      isWritten: z.boolean(),
      /** This node's database lacks changes that the log no longer has. */
      isStale: z.boolean(),
    }),
  ),
});
export type Catalog = z.infer<typeof catalogSchema>;

export function catalogOf(state: Pick<ClusterState, "text" | "below">, node: string): Catalog {
  const members = [...state.below(Key.member.below())].map(([name]) => name);
  const namespaces = [...state.below(Key.ns.below())].map(([path, mark]) => {
    const has = (member: string): number => parseHas(state.text(Key.has.below(member) + path), mark);
    const base = Number(state.text(Key.base.below() + path) ?? 0);
    const isWritten = base > 0 || members.some((member) => has(member) > 0);
    return { path, mark, untilSec: parseRetired(state.text(Key.retired.below() + path), mark), isWritten, isStale: has(node) < base };
  });
  return { renamed: [...state.below(Key.names.below())], namespaces };
}

/** @throws Error, one line */
export function readCatalog(directory: DataDirectory): Catalog | null {
  return readStateFile(directory.catalog, catalogSchema);
}
