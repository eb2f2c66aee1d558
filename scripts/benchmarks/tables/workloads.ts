/** 24 general workloads: a large file, small files, a source tree, and appends. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { runOk, tempDirectory } from "#test/support/harness.ts";
import { emptyPageCache, settle } from "../harness/machine.ts";
import { type Round, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { type Dataset, onDataset, onFile, shell } from "../harness/workload.ts";
import { KISEKI_DEFAULT } from "../subjects/kiseki.ts";
import { CEPH_FUSE, GOCRYPTFS, LOCAL_DISK, PASSTHROUGH } from "../subjects/peers.ts";

const REPO = join(import.meta.dir, "../../..");
const PAGE_BYTES = 4_096;
const LARGE_MIB = 256;
const RANDOM_READS = 8_192;
/** Each of its pages is written once. */
const RANDOM_WRITE_MIB = 32;
const SMALL = { files: 4_000, fileBytes: 4_096, filesPerDirectory: 100 };
const APPEND_BYTES = 512;
const APPENDS = { "fsync-append": 500, "append-nosync": 5_000 };

async function cold({ filesystem }: Round, bytes = 0): Promise<void> {
  await filesystem.remount();
  await emptyPageCache(bytes);
}

const largeFile: Scenario = {
  rows: [
    ...rowsOf("MiB/s", "seq-write", "seq-read-cold", "seq-read-warm", "seq-read-client-warm", "mmap-read", "mmap-read-warm"),
    ...rowsOf("ops/s", "rand-read-4k", "rand-write-4k"),
  ],
  async round(round) {
    const { filesystem, number, scaled, record } = round;
    const mib = scaled(LARGE_MIB);
    const file = { path: join(filesystem.path, "large"), seed: 3 * number, bytes: mib * MIB };
    await cold(round, file.bytes);
    record("seq-write", mib / (await onFile("write", file)));
    await cold(round, file.bytes);
    record("seq-read-cold", mib / (await onFile("stream", file)));
    record("seq-read-warm", mib / (await onFile("stream", file)));

    await filesystem.remount({ cacheOnDisk: true });
    await onFile("stream", file);
    await emptyPageCache(file.bytes);
    record("seq-read-client-warm", mib / (await onFile("stream", file)));
    await emptyPageCache(file.bytes);
    record("mmap-read", mib / (await onFile("mmap", file)));
    record("mmap-read-warm", mib / (await onFile("mmap", file)));
    await emptyPageCache();
    record("rand-read-4k", scaled(RANDOM_READS) / (await onFile("random-read", file, scaled(RANDOM_READS))));

    const written = { path: `${file.path}.random`, seed: file.seed + 1, bytes: scaled(RANDOM_WRITE_MIB) * MIB };
    const rewritten = { ...written, seed: file.seed + 2 };
    const pages = written.bytes / PAGE_BYTES;
    await onFile("write", written);
    await emptyPageCache(written.bytes);
    record("rand-write-4k", pages / (await onFile("random-write", rewritten, pages)));
    await filesystem.remount();
    await onFile("stream", rewritten);
    await shell('rm "$@"', file.path, written.path);
  },
};

const smallFiles: Scenario = {
  rows: [
    ...rowsOf("files/s", "small-create", "small-create-4t", "small-stat-cold", "small-stat-warm", "small-read-cold", "small-read-warm"),
    ...rowsOf("files/s", "readdir-cold", "readdir-warm", "rename", "unlink"),
  ],
  async round(round) {
    const { filesystem, number, scaled, record } = round;
    const files = scaled(SMALL.files);
    const datasetOf = (seed: number): Dataset => ({ ...SMALL, files, seed, path: join(filesystem.path, String(seed)) });
    const [dataset, parallel] = [datasetOf(2 * number), datasetOf(2 * number + 1)];
    await settle();
    record("small-create", files / (await onDataset("create", dataset)));
    record("small-create-4t", files / (await onDataset("create", parallel, 4)));
    for (const [row, operation] of [
      ["small-stat", "stat"],
      ["small-read", "read"],
      ["readdir", "list"],
    ] as const) {
      await cold(round);
      record(`${row}-cold`, files / (await onDataset(operation, dataset)));
      record(`${row}-warm`, files / (await onDataset(operation, dataset)));
    }
    record("rename", files / (await onDataset("rename", dataset)));
    record("unlink", files / (await onDataset("unlink", dataset)));
    await shell('rmdir "$1"/*', dataset.path);
    await onDataset("read", parallel, 4);
  },
};

/** Without the user's configuration, and without collecting garbage in the background. */
const GIT = 'git() { GIT_CONFIG_GLOBAL=/dev/null command git -c user.name=b -c user.email=b@b -c gc.auto=0 "$@"; }; cd "$1"';
const IS_CLEAN = 'changes=$(git status --porcelain); [ -z "$changes" ]';

/** The tree is this repository's. */
const sourceTree: Scenario = {
  rows: rowsOf("files/s", "untar", "tar-back-cold", "git", "git-status-cold"),
  async round(round) {
    const { filesystem, number, record } = round;
    const tree = join(filesystem.path, String(number));
    const archive = join(tempDirectory("archive-"), "tree.tar");
    await runOk("git", ["-C", REPO, "archive", "--output", archive, "HEAD"]);
    const files = (await runOk("tar", ["-tf", archive])).split("\n").filter((name) => /[^/]$/.test(name)).length;
    await settle();
    record("untar", files / (await shell('mkdir "$1"; tar -xf "$2" -C "$1"', tree, archive)));
    await cold(round);
    record("tar-back-cold", files / (await shell('tar -cf - -C "$1" . | wc -c', tree)));
    await shell('tar --compare -f "$2" -C "$1"', tree, archive);
    record("git", files / (await shell(`${GIT}; git init -q; git add -Af; git commit -qm tree; ${IS_CLEAN}`, tree)));
    await cold(round);
    record("git-status-cold", files / (await shell(`${GIT}; ${IS_CLEAN}`, tree)));
    await shell(`${GIT}; git fsck; cd /; rm -r "$1"`, tree);
  },
};

const appends: Scenario = {
  rows: rowsOf("ops/s", ...Object.keys(APPENDS)),
  async round({ filesystem, number, scaled, record }) {
    for (const [row, count] of Object.entries(APPENDS)) {
      const calls = scaled(count);
      const file = { path: join(filesystem.path, `${row}-${number}`), seed: number, bytes: calls * APPEND_BYTES };
      await settle();
      record(row, calls / (await onFile(row === "fsync-append" ? "synced-append" : "append", file, calls)));
      await onFile("stream", file);
    }
  },
};

export const WORKLOADS: Table = {
  name: "workloads",
  subjects: [LOCAL_DISK, KISEKI_DEFAULT, CEPH_FUSE, GOCRYPTFS, PASSTHROUGH],
  scenarios: [largeFile, smallFiles, sourceTree, appends],
};
