/** Everyday work with small files behind a round trip of about 1 ms. On the loopback interface, a request costs almost nothing. */
import { join } from "node:path";
import { coldMounts } from "../harness/machine.ts";
import { type Contender, clientsOf, type Filesystem, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { archiveOf } from "../harness/source-tree.ts";
import { onShared, shell } from "../harness/workload.ts";
import { kisekiSubject } from "../subjects/kiseki.ts";
import { cephFuse } from "../subjects/peers.ts";
import { seaweedFs } from "../subjects/seaweedfs.ts";
import { createSample, FEW_TEXTS, wholeEpoch } from "./epochs.ts";

const KISEKI = kisekiSubject("kiseki", { hasGrant: true, hasSlowLink: true });
const CEPH_FUSE = cephFuse({ hasSlowLink: true });
const ROUNDS = 6;
/** A directory of this repository with about 600 files, which is several times as many as write-behind may defer beyond a turn. */
const SOURCE_TREE = "src/node";
const JOBS = 4;
const RESULTS = { itemBytes: 4_096, itemsPerRank: 100 };

/** Each step finds the tree as another job has left it, with nothing in the mount's caches. */
const tree: Scenario = {
  rows: rowsOf("files/s", "1ms-untar", "1ms-cp-r", "1ms-rm-r"),
  rounds: ROUNDS,
  async round(round) {
    const { archive, files } = await archiveOf(SOURCE_TREE);
    const onTree = ({ filesystem }: Contender, script: string): Promise<number> => shell(`cd "$1"; ${script}`, filesystem.path, archive);
    const time = async (row: string, script: string): Promise<void> => {
      await round.together(({ filesystem }) => filesystem.remount());
      await round.inTurn(async (contender) => contender.record(row, files / (await onTree(contender, script))));
    };
    await time("1ms-untar", 'mkdir tree; tar -xf "$2" -C tree');
    await time("1ms-cp-r", "cp -r tree copy");
    await round.together((contender) => onTree(contender, "diff -r tree copy; rm -r copy"));
    await time("1ms-rm-r", "rm -r tree");
  },
};

const mountsOf = new Map<Filesystem, Filesystem[]>();

const sharedOutput: Scenario = {
  rows: rowsOf("files/s", "1ms-shared-output"),
  subjects: [KISEKI, CEPH_FUSE, seaweedFs({ hasSlowLink: true, isShared: true })],
  rounds: ROUNDS,
  prepare: (round) =>
    round.together(async ({ filesystem }) => {
      mountsOf.set(filesystem, await clientsOf(filesystem, JOBS));
    }),
  async round(round) {
    const directory = `round${round.number}`;
    await round.together(({ filesystem }) => shell('mkdir "$1"', join(filesystem.path, directory)));
    await round.inTurn(async ({ filesystem, scaled, record }) => {
      const paths = (mountsOf.get(filesystem) ?? []).map(({ path }) => join(path, directory));
      const results = { ...RESULTS, itemsPerRank: scaled(RESULTS.itemsPerRank), paths, seed: round.number };
      record("1ms-shared-output", (JOBS * results.itemsPerRank) / (await onShared("shared-create", results)));
    });
  },
};

const epoch: Scenario = {
  rows: rowsOf("files/s", "1ms-epoch-cold"),
  rounds: ROUNDS,
  prepare: (round) => createSample(round, FEW_TEXTS),
  async round(round) {
    await coldMounts(round, { snapshot: true });
    await wholeEpoch(round, FEW_TEXTS, "1ms-epoch-cold");
  },
};

export const LATENCY: Table = {
  name: "latency",
  subjects: [KISEKI, CEPH_FUSE, seaweedFs({ hasSlowLink: true })],
  scenarios: [tree, sharedOutput, epoch],
};
