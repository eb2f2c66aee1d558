/** The access patterns of IO500's ior-hard and mdtest-hard, with four ranks on one mount and on four. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { type Contender, clientsOf, type Filesystem, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { onShared, type SharedOperation, shell } from "../harness/workload.ts";
import { KISEKI_DEFAULT } from "../subjects/kiseki.ts";
import { cephFuse } from "../subjects/peers.ts";
import { seaweedFs } from "../subjects/seaweedfs.ts";

const SEAWEEDFS = seaweedFs({ isShared: true });
const RANKS = 4;
/** The sizes that IO500 prescribes. Neither is a multiple of a page. */
const RECORD_BYTES = 47_008;
const FILE_BYTES = 3_901;

interface Workload {
  /** The shared file or directory, below the round's directory. */
  readonly target: string;
  readonly itemBytes: number;
  readonly itemsPerRank: number;
  readonly unit: string;
  readonly unitsPerItem: number;
}

const FILE: Workload = { target: "file", itemBytes: RECORD_BYTES, itemsPerRank: 300, unit: "MiB/s", unitsPerItem: RECORD_BYTES / MIB };
const DIRECTORY: Workload = { target: "directory", itemBytes: FILE_BYTES, itemsPerRank: 150, unit: "files/s", unitsPerItem: 1 };

/** Each later phase starts on new mounts. IO500 defeats the clients' caches by shifting the ranks, which does nothing on one mount. */
const PHASES: readonly (readonly SharedOperation[])[] = [
  ["shared-file-write", "shared-create"],
  ["shared-file-read", "shared-stat"],
  ["shared-read"],
  ["shared-unlink"],
];

const workloadOf = (operation: SharedOperation): Workload => (operation.startsWith("shared-file") ? FILE : DIRECTORY);

function onMounts(count: number): Scenario {
  const rowOf = (operation: SharedOperation): string => `${operation}-${count}`;
  const clients = new Map<Filesystem, Filesystem[]>();
  const time = async ({ subject, filesystem, number, scaled, record }: Contender, operation: SharedOperation): Promise<void> => {
    // When several of SeaweedFS's mounts write one file, fsync(2) can hang.
    if (subject === SEAWEEDFS.name && count > 1 && workloadOf(operation) === FILE) return;
    const { target, itemBytes, itemsPerRank, unitsPerItem } = workloadOf(operation);
    const paths = (clients.get(filesystem) ?? []).flatMap(({ path }) =>
      new Array<string>(RANKS / count).fill(join(path, `round${number}`, target)),
    );
    const shared = { paths, seed: number, itemBytes, itemsPerRank: scaled(itemsPerRank) };
    record(rowOf(operation), (RANKS * shared.itemsPerRank * unitsPerItem) / (await onShared(operation, shared)));
  };
  return {
    rows: [FILE, DIRECTORY].flatMap((workload) =>
      rowsOf(workload.unit, ...PHASES.flat().flatMap((operation) => (workloadOf(operation) === workload ? [rowOf(operation)] : []))),
    ),
    rounds: 8,
    prepare: (round) =>
      round.together(async ({ filesystem }) => {
        clients.set(filesystem, await clientsOf(filesystem, count));
      }),
    async round(round) {
      await round.together(({ filesystem, number }) => shell('mkdir -p "$1"', join(filesystem.path, `round${number}`, DIRECTORY.target)));
      for (const [phase, operations] of PHASES.entries()) {
        if (phase > 0)
          await round.together(({ filesystem }) => Promise.all((clients.get(filesystem) ?? []).map((mount) => mount.remount())));
        for (const operation of operations) await round.inTurn((contender) => time(contender, operation));
      }
    },
  };
}

export const PARALLEL: Table = {
  name: "parallel",
  subjects: [KISEKI_DEFAULT, cephFuse(), SEAWEEDFS],
  scenarios: [onMounts(1), onMounts(RANKS)],
};
