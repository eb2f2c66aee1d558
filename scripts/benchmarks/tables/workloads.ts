/** 24 general workloads: a large file, small files, a source tree, and appends. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { coldMounts, emptyPageCache } from "../harness/machine.ts";
import { type Contender, type Round, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { archiveOf } from "../harness/source-tree.ts";
import { type Dataset, type LargeFile, onDataset, onFile, shellAs } from "../harness/workload.ts";
import { KISEKI_JOB } from "../subjects/kiseki.ts";
import { cephFuse, GOCRYPTFS, LOCAL_DISK, PASSTHROUGH } from "../subjects/peers.ts";
import { seaweedFs } from "../subjects/seaweedfs.ts";
import { createLargeFile, LARGE_BYTES, readLargeFile } from "./large-file.ts";

const PAGE_BYTES = 4_096;
const STREAM_MIB = 128;
/** A file of the size of L1, so that most reads of it come from L2. */
const CACHED_MIB = 256;
/** Four times kiseki's L1 of 256 MiB, and five times ceph-fuse's client_oc_size of 200 MiB, so that most random reads miss both. */
const RANDOM_READ_MIB = 1_024;
const RANDOM_READS = 1_024;
/** The size of the file whose pages are each written once. */
const RANDOM_WRITE_MIB = 8;
/** Write-behind may defer the last 150 files beyond a turn, so a turn must have many more. */
const SMALL = { files: 1_000, fileBytes: 4_096, filesPerDirectory: 100 };
/** A median needs many mounts, because one can be faster than another throughout. passthrough_ll also keeps every file open. */
const CREATE_ROUNDS_PER_MOUNT = 4;
const PARALLEL_PROCESSES = 4;
/** A directory of this repository with about 300 files. */
const SOURCE_TREE = "src/cli";
const APPEND_BYTES = 512;
const APPENDS = { "fsync-append": 100, "append-nosync": 3_000 };

function fileOf({ filesystem, scaled }: Contender, name: string, mib: number, seed: number): LargeFile {
  return { path: join(filesystem.path, name), asUser: filesystem.asUser, seed, bytes: scaled(mib) * MIB };
}

async function timeFile({ record }: Contender, row: string, operation: "write" | "stream" | "mmap", file: LargeFile): Promise<void> {
  record(row, file.bytes / MIB / (await onFile(operation, file)));
}

const streamOf = (contender: Contender): LargeFile => fileOf(contender, "stream", STREAM_MIB, 3 * contender.number);
/** `version`: 1 before the random writes, and 2 after them. */
const rewrittenOf = (contender: Contender, version: number): LargeFile =>
  fileOf(contender, "rewritten", RANDOM_WRITE_MIB, 3 * contender.number + version);

const writes: Scenario = {
  rows: [...rowsOf("MiB/s", "seq-write"), ...rowsOf("ops/s", "rand-write-4k")],
  rounds: 10,
  async round(round) {
    await round.together((contender) => onFile("write", rewrittenOf(contender, 1)));
    await round.inTurn((contender) => timeFile(contender, "seq-write", "write", streamOf(contender)), STREAM_MIB * MIB);
    await emptyPageCache();
    await round.inTurn(async (contender) => {
      const file = rewrittenOf(contender, 2);
      const pages = file.bytes / PAGE_BYTES;
      contender.record("rand-write-4k", pages / (await onFile("random-write", file, pages)));
    }, RANDOM_WRITE_MIB * MIB);
    await coldMounts(round);
    await round.together(async (contender) => {
      for (const file of [streamOf(contender), rewrittenOf(contender, 2)]) await onFile("stream", file);
      await shellAs(contender.filesystem, 'rm "$@"', streamOf(contender).path, rewrittenOf(contender, 2).path);
    });
  },
};

const coldFile: Scenario = {
  rows: rowsOf("MiB/s", "seq-read-cold", "seq-read-warm"),
  rounds: 8,
  prepare: createLargeFile,
  async round(round) {
    await coldMounts(round);
    await round.inTurn(async (contender) => {
      for (const row of ["seq-read-cold", "seq-read-warm"]) await readLargeFile(contender, row, "stream");
    }, LARGE_BYTES);
  },
};

/** Writes a file, and reads it once on a new mount. */
async function warmClients(round: Round, file: (contender: Contender) => LargeFile): Promise<void> {
  await round.together(async (contender) => {
    await onFile("write", file(contender));
    await contender.filesystem.remount({ cacheOnDisk: true });
  });
  // This read fills L2, which skips blocks if its disk cannot keep up. So it runs alone.
  await round.inTurn((contender) => onFile("stream", file(contender)));
}

const cachedOf = (contender: Contender): LargeFile => fileOf(contender, "cached", CACHED_MIB, 0);

const cachedFile: Scenario = {
  rows: rowsOf("MiB/s", "seq-read-client-warm", "mmap-read", "mmap-read-warm"),
  rounds: 8,
  prepare: (round) => warmClients(round, cachedOf),
  async round(round) {
    await emptyPageCache();
    await round.inTurn((contender) => timeFile(contender, "seq-read-client-warm", "stream", cachedOf(contender)), CACHED_MIB * MIB);
    await emptyPageCache();
    await round.inTurn(async (contender) => {
      await timeFile(contender, "mmap-read", "mmap", cachedOf(contender));
      await timeFile(contender, "mmap-read-warm", "mmap", cachedOf(contender));
    }, CACHED_MIB * MIB);
  },
};

const sampledOf = (contender: Contender): LargeFile => fileOf(contender, "sampled", RANDOM_READ_MIB, 0);

const randomReads: Scenario = {
  rows: rowsOf("ops/s", "rand-read-4k"),
  rounds: 8,
  prepare: (round) => warmClients(round, sampledOf),
  async round(round) {
    await emptyPageCache();
    await round.inTurn(async (contender) => {
      const reads = contender.scaled(RANDOM_READS);
      contender.record("rand-read-4k", reads / (await onFile("random-read", sampledOf(contender), reads)));
    });
  },
};

function smallOf({ filesystem, scaled }: Contender, seed: number): Dataset {
  return { ...SMALL, files: scaled(SMALL.files), seed, path: join(filesystem.path, String(seed)), asUser: filesystem.asUser };
}

async function timeSmall(
  contender: Contender,
  row: string,
  operation: Parameters<typeof onDataset>[0],
  seed: number,
  processes = 1,
): Promise<void> {
  const dataset = smallOf(contender, seed);
  contender.record(row, dataset.files / (await onDataset(operation, dataset, processes)));
}

const smallCreates: Scenario = {
  rows: rowsOf("files/s", "small-create"),
  rounds: 64,
  async round(round) {
    if (round.number % CREATE_ROUNDS_PER_MOUNT === 0) await round.together(({ filesystem }) => filesystem.remount());
    await round.inTurn((contender) => timeSmall(contender, "small-create", "create", round.number));
  },
};

const smallChanges: Scenario = {
  rows: rowsOf("files/s", "small-create-4t", "rename", "unlink"),
  rounds: 10,
  async round(round) {
    const seed = round.number;
    await round.inTurn((contender) => timeSmall(contender, "small-create-4t", "create", seed, PARALLEL_PROCESSES));
    // A new mount has no leases on the files, as when a job cleans up after another.
    await round.together(async (contender) => {
      await contender.filesystem.remount();
      await onDataset("list", smallOf(contender, seed));
    });
    for (const operation of ["rename", "unlink"] as const)
      await round.inTurn((contender) => timeSmall(contender, operation, operation, seed));
    await round.together((contender) => shellAs(contender.filesystem, 'rmdir "$1"/*', smallOf(contender, seed).path));
  },
};

const SMALL_READS = { "small-stat": "stat", "small-read": "read", readdir: "list" } as const;

const smallReads: Scenario = {
  rows: rowsOf("files/s", ...Object.keys(SMALL_READS).flatMap((row) => [`${row}-cold`, `${row}-warm`])),
  rounds: 10,
  prepare: (round) => round.together((contender) => onDataset("create", smallOf(contender, 0), PARALLEL_PROCESSES)),
  async round(round) {
    for (const [row, operation] of Object.entries(SMALL_READS)) {
      await coldMounts(round);
      // The warm run follows at once, because some peers cache names for only a second.
      await round.inTurn(async (contender) => {
        for (const state of ["cold", "warm"]) await timeSmall(contender, `${row}-${state}`, operation, 0);
      });
    }
  },
};

/** Without the user's configuration, and without collecting garbage in the background. */
const GIT = 'git() { GIT_CONFIG_GLOBAL=/dev/null command git -c user.name=b -c user.email=b@b -c gc.auto=0 "$@"; }; cd "$1"';
const IS_CLEAN = 'changes=$(git status --porcelain); [ -z "$changes" ]';
/** Reads the programs from the local disk, so that the first subject after an emptied page cache does not pay for that. */
const LOAD_PROGRAMS = 'cat "$(command -v git)" "$(command -v tar)" | wc -c; git --version';

const sourceTree: Scenario = {
  rows: rowsOf("files/s", "untar", "tar-back-cold", "git", "git-status-cold"),
  rounds: 8,
  async round(round) {
    const { archive, files } = await archiveOf(SOURCE_TREE);
    const onTree = ({ filesystem }: Contender, script: string): Promise<number> =>
      shellAs(filesystem, script, join(filesystem.path, String(round.number)), archive);
    const time = async (row: string, script: string): Promise<void> => {
      await shellAs({ asUser: true }, LOAD_PROGRAMS);
      await round.inTurn(async (contender) => contender.record(row, files / (await onTree(contender, script))));
    };
    await time("untar", 'mkdir "$1"; tar -xf "$2" -C "$1"');
    await coldMounts(round);
    await time("tar-back-cold", 'tar -cf - -C "$1" . | wc -c');
    await shellAs({ asUser: true }, 'mkdir "$1.original"; tar -xf "$1" -C "$1.original"', archive);
    await round.together((contender) => onTree(contender, 'diff -r "$2.original" "$1"'));
    await time("git", `${GIT}; git init -q; git add -Af; git commit -qm tree; ${IS_CLEAN}`);
    await coldMounts(round);
    await time("git-status-cold", `${GIT}; ${IS_CLEAN}`);
    await round.together((contender) => onTree(contender, `${GIT}; git fsck`));
  },
};

const appends: Scenario = {
  rows: rowsOf("ops/s", ...Object.keys(APPENDS)),
  rounds: 30,
  async round(round) {
    for (const [row, count] of Object.entries(APPENDS))
      await round.inTurn(async ({ filesystem, number, scaled, record }) => {
        const calls = scaled(count);
        const file = {
          path: join(filesystem.path, `${row}-${number}`),
          asUser: filesystem.asUser,
          seed: number,
          bytes: calls * APPEND_BYTES,
        };
        record(row, calls / (await onFile(row === "fsync-append" ? "synced-append" : "append", file, calls)));
        await onFile("stream", file);
      });
  },
};

export const WORKLOADS: Table = {
  name: "workloads",
  subjects: [KISEKI_JOB, LOCAL_DISK, cephFuse({ asUser: true }), seaweedFs({ asUser: true }), GOCRYPTFS, PASSTHROUGH],
  scenarios: [writes, coldFile, cachedFile, randomReads, smallCreates, smallChanges, smallReads, sourceTree, appends],
};
