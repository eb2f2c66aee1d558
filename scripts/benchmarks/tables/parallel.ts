/** The access patterns of IO500's ior-hard and mdtest-hard, with four ranks on one mount and on four. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { settle } from "../harness/machine.ts";
import { type Filesystem, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { onShared, type SharedOperation, shell } from "../harness/workload.ts";
import { KISEKI_DEFAULT } from "../subjects/kiseki.ts";
import { CEPH_FUSE } from "../subjects/peers.ts";

const RANKS = 4;
/** The sizes that IO500 prescribes. Neither is a multiple of a page. */
const RECORD_BYTES = 47_008;
const FILE_BYTES = 3_901;

interface Workload {
  readonly operations: readonly SharedOperation[];
  /** Below the round's directory. */
  readonly target: string;
  readonly itemBytes: number;
  readonly itemsPerRank: number;
  readonly unit: string;
  readonly unitsPerItem: number;
}

const WORKLOADS: readonly Workload[] = [
  {
    operations: ["shared-file-write", "shared-file-read"],
    target: "file",
    itemBytes: RECORD_BYTES,
    itemsPerRank: 700,
    unit: "MiB/s",
    unitsPerItem: RECORD_BYTES / MIB,
  },
  {
    operations: ["shared-create", "shared-stat", "shared-read", "shared-unlink"],
    target: ".",
    itemBytes: FILE_BYTES,
    itemsPerRank: 400,
    unit: "files/s",
    unitsPerItem: 1,
  },
];

function onMounts(count: number): Scenario {
  const rowOf = (operation: SharedOperation): string => `${operation}-${count}`;
  const clients = new Map<Filesystem, Filesystem[]>();
  return {
    rows: WORKLOADS.flatMap(({ unit, operations }) => rowsOf(unit, ...operations.map(rowOf))),
    async prepare({ filesystem }) {
      if (filesystem.another === undefined) throw new Error(`${filesystem.path}: this filesystem has only one client`);
      const mounts = [filesystem];
      while (mounts.length < count) mounts.push(await filesystem.another());
      clients.set(filesystem, mounts);
    },
    async round({ filesystem, number, scaled, record }) {
      const mounts = clients.get(filesystem) ?? [];
      const directory = `round${number}`;
      await shell('mkdir "$1"', join(filesystem.path, directory));
      for (const { operations, target, itemBytes, itemsPerRank, unitsPerItem } of WORKLOADS) {
        const paths = mounts.flatMap(({ path }) => new Array<string>(RANKS / count).fill(join(path, directory, target)));
        const shared = { paths, seed: number, itemBytes, itemsPerRank: scaled(itemsPerRank) };
        for (const operation of operations) {
          await settle();
          record(rowOf(operation), (RANKS * shared.itemsPerRank * unitsPerItem) / (await onShared(operation, shared)));
          // IO500 defeats the clients' caches by shifting the ranks, which does nothing on one mount.
          await Promise.all(mounts.map((mount) => mount.remount()));
        }
      }
    },
  };
}

export const PARALLEL: Table = { name: "parallel", subjects: [CEPH_FUSE, KISEKI_DEFAULT], scenarios: [onMounts(1), onMounts(RANKS)] };
