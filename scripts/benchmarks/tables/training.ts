/** What a training job meets: epochs, its imports, a model's weights and checkpoints. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { runOk } from "#test/support/harness.ts";
import { emptyPageCache, peakMemoryMib, settle } from "../harness/machine.ts";
import { type Round, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { type Dataset, onDataset, onFile, shell } from "../harness/workload.ts";
import { KISEKI_DEFAULT } from "../subjects/kiseki.ts";
import { CEPH_FUSE, LOCAL_DISK, PASSTHROUGH } from "../subjects/peers.ts";

/** A text sample, and the mean size of an ImageNet picture. */
const SAMPLE_BYTES = { "4k": 4_096, "110k": 110_000 };
type Sample = keyof typeof SAMPLE_BYTES;
const FILES = 5_000;
/** Both datasets are larger than L1, and the first has more files than a mount caches inodes. */
const STAGED_FILES = { "4k": 200_000, "110k": 5_000 };
const FILES_PER_DIRECTORY = 500;
/** As a data loader's workers. */
const READERS = 8;
const MODEL_MIB = 512;

function datasetOf({ filesystem, scaled }: Round, sample: Sample, files: number): Dataset {
  const path = join(filesystem.path, sample);
  return { path, seed: 0, files: scaled(files), fileBytes: SAMPLE_BYTES[sample], filesPerDirectory: FILES_PER_DIRECTORY };
}

async function epoch(dataset: Dataset): Promise<number> {
  return dataset.files / (await onDataset("epoch", dataset, READERS));
}

const SAMPLES = ["4k", "110k"] as const;

const epochs: Scenario = {
  rows: rowsOf("files/s", ...SAMPLES.flatMap((sample) => [`epoch-cold-${sample}`, `epoch-warm-${sample}`])),
  async prepare(round) {
    for (const sample of SAMPLES) await onDataset("create", datasetOf(round, sample, FILES), READERS);
  },
  async round(round) {
    for (const sample of SAMPLES) {
      const dataset = datasetOf(round, sample, FILES);
      await round.filesystem.remount({ snapshot: true });
      await emptyPageCache(dataset.files * dataset.fileBytes);
      round.record(`epoch-cold-${sample}`, await epoch(dataset));
      await settle();
      round.record(`epoch-warm-${sample}`, await epoch(dataset));
    }
  },
};

function stagedEpoch(sample: Sample): Scenario {
  return {
    rows: [...rowsOf("files/s", `staged-epoch-${sample}`, `staging-${sample}`), ...rowsOf("MiB", `staged-memory-${sample}`)],
    subjects: [LOCAL_DISK, KISEKI_DEFAULT],
    prepare: async (round) => void (await onDataset("create", datasetOf(round, sample, STAGED_FILES[sample]), READERS)),
    async round(round) {
      const { filesystem, record } = round;
      const dataset = datasetOf(round, sample, STAGED_FILES[sample]);
      const bytes = dataset.files * dataset.fileBytes;
      await filesystem.remount({ snapshot: true, cacheOnDisk: true });
      await emptyPageCache();
      const pid = await filesystem.pid?.();
      const startMs = performance.now();
      await filesystem.stage?.(sample);
      if (pid !== undefined) record(`staging-${sample}`, (1_000 * dataset.files) / (performance.now() - startMs));
      await emptyPageCache(bytes);
      record(`staged-epoch-${sample}`, await epoch(dataset));
      if (pid === undefined) return;
      record(`staged-memory-${sample}`, peakMemoryMib(pid));
    },
  };
}

/** The interpreter and its standard library come from the local disk, and the first import has loaded them. */
const IMPORT_NUMPY = `
import subprocess, sys, time
subprocess.run([sys.executable, "-c", "import numpy"], check=True)
sys.path.insert(0, sys.argv[1])
start = time.perf_counter()
import numpy
print(time.perf_counter() - start)
assert numpy.__file__.startswith(sys.argv[1])
`;

const imports: Scenario = {
  rows: rowsOf("imports/s", "import-numpy-cold"),
  async prepare({ filesystem }) {
    const installed = (await runOk("python3", ["-c", "import numpy; print(numpy.__path__[0])"])).trim();
    // A wheel keeps its shared libraries next to the package.
    const directories = [installed, `${installed}.libs`].filter((path) => existsSync(path));
    await shell('cp -aL -t "$@"', filesystem.path, ...directories);
  },
  async round({ filesystem, record }) {
    await filesystem.remount();
    await emptyPageCache();
    record("import-numpy-cold", 1 / Number(await runOk("python3", ["-c", IMPORT_NUMPY, filesystem.path])));
  },
};

const model: Scenario = {
  rows: rowsOf("MiB/s", "checkpoint", "weights-mmap-cold"),
  async round({ filesystem, number, scaled, record }) {
    const mib = scaled(MODEL_MIB);
    const file = { path: join(filesystem.path, "model"), seed: number, bytes: mib * MIB };
    await emptyPageCache(file.bytes);
    record("checkpoint", mib / (await onFile("write", file)));
    await filesystem.remount();
    await emptyPageCache(file.bytes);
    record("weights-mmap-cold", mib / (await onFile("mmap", file)));
    await shell('rm "$1"', file.path);
    await filesystem.remount();
  },
};

export const TRAINING: Table = {
  name: "training",
  subjects: [LOCAL_DISK, KISEKI_DEFAULT, CEPH_FUSE, PASSTHROUGH],
  scenarios: [stagedEpoch("4k"), stagedEpoch("110k"), epochs, imports, model],
};
