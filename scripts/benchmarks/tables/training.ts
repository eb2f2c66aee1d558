/** What a training job meets: epochs, its imports, and a model's weights. */
import { existsSync } from "node:fs";
import { coldMounts, peakMemoryMib } from "../harness/machine.ts";
import { type Round, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { runAs, secondsOf, shellAs } from "../harness/workload.ts";
import { KISEKI_JOB } from "../subjects/kiseki.ts";
import { cephFuse, LOCAL_DISK, PASSTHROUGH } from "../subjects/peers.ts";
import { seaweedFs } from "../subjects/seaweedfs.ts";
import { createSample, datasetOf, FEW_TEXTS, inParts, PICTURES, type Sample, TEXTS, wholeEpoch } from "./epochs.ts";
import { createLargeFile, LARGE_BYTES, readLargeFile } from "./large-file.ts";

/** A warm epoch is short, so it can repeat in each round. */
const WARM_EPOCHS = 2;

function dividedEpoch(round: Round, sample: Sample, row: string): Promise<void> {
  return inParts(round, sample, async ({ record }, read) => {
    const { files, seconds } = await read();
    record(row, files / seconds);
  });
}

function epochs(sample: Sample, rounds: number, coldEpoch: typeof wholeEpoch): Scenario {
  const [cold, warm] = [`epoch-cold-${sample.name}`, `epoch-warm-${sample.name}`];
  return {
    rows: rowsOf("files/s", cold, warm),
    rounds,
    prepare: (round) => createSample(round, sample),
    async round(round) {
      await coldMounts(round, { snapshot: true });
      await coldEpoch(round, sample, cold);
      for (let i = 0; i < WARM_EPOCHS; i++) await wholeEpoch(round, sample, warm);
    },
  };
}

function stagedEpoch(sample: Sample, rounds: number): Scenario {
  const [epoch, staging, memory] = [`staged-epoch-${sample.name}`, `staging-${sample.name}`, `staged-memory-${sample.name}`];
  return {
    rows: [...rowsOf("files/s", epoch, staging), ...rowsOf("MiB", memory)],
    subjects: [KISEKI_JOB, LOCAL_DISK],
    rounds,
    prepare: (round) => createSample(round, sample),
    async round(round) {
      await coldMounts(round, { snapshot: true, cacheOnDisk: true });
      await round.inTurn(async (contender) => {
        const { stage } = contender.filesystem;
        if (stage !== undefined)
          contender.record(staging, datasetOf(contender, sample).files / (await secondsOf(() => stage(sample.name))));
      });
      await dividedEpoch(round, sample, epoch);
      await round.together(async ({ filesystem, record }) => {
        if (filesystem.pid !== undefined) record(memory, peakMemoryMib(await filesystem.pid()));
      });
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
  rounds: 8,
  async prepare(round) {
    const installed = (await runAs({ asUser: true }, ["python3", "-c", "import numpy; print(numpy.__path__[0])"])).trim();
    // A wheel keeps its shared libraries next to the package.
    const directories = [installed, `${installed}.libs`].filter((path) => existsSync(path));
    await round.together(({ filesystem }) => shellAs(filesystem, 'cp -aL -t "$@"', filesystem.path, ...directories));
  },
  async round(round) {
    await coldMounts(round);
    await round.inTurn(async ({ filesystem, record }) =>
      record("import-numpy-cold", 1 / Number(await runAs(filesystem, ["python3", "-c", IMPORT_NUMPY, filesystem.path]))),
    );
  },
};

const model: Scenario = {
  rows: rowsOf("MiB/s", "weights-mmap-cold"),
  rounds: 8,
  prepare: createLargeFile,
  async round(round) {
    await coldMounts(round);
    await round.inTurn((contender) => readLargeFile(contender, "weights-mmap-cold", "mmap"), LARGE_BYTES);
  },
};

export const TRAINING: Table = {
  name: "training",
  subjects: [KISEKI_JOB, LOCAL_DISK, cephFuse({ asUser: true }), seaweedFs({ asUser: true }), PASSTHROUGH],
  scenarios: [
    stagedEpoch(TEXTS, 4),
    stagedEpoch(PICTURES, 6),
    epochs(FEW_TEXTS, 8, wholeEpoch),
    epochs(PICTURES, 4, dividedEpoch),
    imports,
    model,
  ],
};
