/** The storage side of a run: one node, or a cluster. */
import type { StorageNode } from "#node/storage-node.ts";
import type { Fault } from "./faults.ts";
import type { Disk } from "./runtime/disk.ts";
import type { World } from "./world.ts";

export interface Topology {
  /** HOST:PORT of the nodes. */
  readonly addresses: readonly string[];
  /** Faults of the storage side, by name. */
  readonly faults: Readonly<Record<string, Fault>>;
  /** Of the tenant's chunks. */
  readonly chunkDirectory: string;
  /** Of all nodes. */
  readonly disks: readonly Disk[];
  /** Of the node that serves the tenant; null: none does. */
  readonly ownerDisk: Disk | null;
  /** Runs `work` in the process of the node that serves the tenant, if one does. */
  atOwner(work: (node: StorageNode) => Promise<unknown>): Promise<unknown> | undefined;
  /** The chunks that have a mark or a name number in the deletion fence's ledger. */
  fenced(): string[];
  /** Resolves when mounts can connect. */
  start(): Promise<void>;
}

export type CreateTopology = (world: World) => Topology;
