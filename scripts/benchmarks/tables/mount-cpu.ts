/** The CPU time of a mount's busiest thread, which limits it on a machine with many cores, of its main thread, and of all its threads. */
import { join } from "node:path";
import { maxOf } from "#common/arrays.ts";
import { MIB } from "#common/protocol/limits.ts";
import { peakMemoryMib } from "../harness/machine.ts";
import { type Contender, type Row, rowsOf, type Scenario, type Subject, type Table, wholeTurns } from "../harness/scenario.ts";
import { type Dataset, onDataset, onFile, runAs, shell } from "../harness/workload.ts";
import { cpuMicroseconds, mainThreadMicroseconds, microsecondsByThread } from "../scaling/cpu-time.ts";
import { kisekiSubject } from "../subjects/kiseki.ts";

const withWorkers = (count: number): Subject => kisekiSubject(`${count} workers`, { mount: [`transfer_workers=${count}`] });
const MEASURED = withWorkers(4);
/** The default from 9 CPUs on. */
const LARGE_DEFAULT = withWorkers(8);
/** Linux 6.8 is that of Ubuntu 24.04. */
const LARGE_DEFAULT_OF_USER = kisekiSubject(LARGE_DEFAULT.name, { mount: ["transfer_workers=8"], asUser: true, kernel: "6.8" });
const PROCESSES = 16;
const ROUNDS = 3;
/** A text sample, a picture of ImageNet, and one of MLPerf Storage's RetinaNet. The pictures exceed L1. */
const SAMPLES = {
  "6k": { fileBytes: 6_000, files: 8_000 },
  "110k": { fileBytes: 110_000, files: 4_800 },
  "323k": { fileBytes: 323_000, files: 1_600 },
};
type Sample = keyof typeof SAMPLES;
const STREAM_MIB = 512;

function rowsFor(unit: string, ...workloads: string[]): Row[] {
  return workloads.flatMap((name) => [
    ...rowsOf(unit, `cpu-${name}-busiest`, `cpu-${name}-main`, `cpu-${name}-all`),
    ...rowsOf("MiB", `cpu-${name}-memory`),
  ]);
}

/** `count`: the files or MiB that `work` moves. */
async function measure({ filesystem, record }: Contender, name: string, count: number, work: () => Promise<unknown>): Promise<void> {
  const pid = await filesystem.pid?.();
  if (pid === undefined) throw new Error("only kiseki's CPU time can be measured");
  const [threads, main, all] = [microsecondsByThread(pid), mainThreadMicroseconds(pid), cpuMicroseconds(pid)];
  await work();
  const spent = Array.from(microsecondsByThread(pid), ([thread, time]) => time - (threads.get(thread) ?? 0));
  record(`cpu-${name}-busiest`, maxOf(spent) / count);
  record(`cpu-${name}-main`, (mainThreadMicroseconds(pid) - main) / count);
  record(`cpu-${name}-all`, (cpuMicroseconds(pid) - all) / count);
  record(`cpu-${name}-memory`, peakMemoryMib(pid));
}

function datasetOf({ filesystem, scaled }: Contender, sample: Sample, seed = 0): Dataset {
  const files = scaled(SAMPLES[sample].files);
  return {
    ...SAMPLES[sample],
    path: join(filesystem.path, sample),
    asUser: filesystem.asUser,
    seed,
    files,
    filesPerDirectory: Math.ceil(files / PROCESSES),
  };
}

function epochs(sample: Sample): Scenario {
  return {
    rows: rowsFor("us/file", `${sample}-cold`, `${sample}-staging`, `${sample}-staged`),
    prepare: (round) => round.together((contender) => onDataset("create", datasetOf(contender, sample), PROCESSES)),
    ...wholeTurns(ROUNDS, async (contender) => {
      const { filesystem } = contender;
      const dataset = datasetOf(contender, sample);
      const epoch = (): Promise<number> => onDataset("epoch", dataset, PROCESSES);
      await filesystem.remount({ snapshot: true });
      await measure(contender, `${sample}-cold`, dataset.files, epoch);
      await filesystem.remount({ snapshot: true, cacheOnDisk: true });
      await measure(contender, `${sample}-staging`, dataset.files, async () => await filesystem.stage?.(sample));
      await measure(contender, `${sample}-staged`, dataset.files, epoch);
      await filesystem.remount({ snapshot: true });
    }),
  };
}

/** A data loader with an index of its files. Python's open() also asks each file whether it is a terminal. */
const PYTHON_EPOCH = `
import multiprocessing, random, sys
top, (files, per_directory, size) = sys.argv[1], map(int, sys.argv[2:])
def read(i):
    with open(f"{top}/d{i // per_directory}/f{i}", "rb") as file:
        assert len(file.read()) == size
multiprocessing.get_context("fork").Pool(${PROCESSES}).map(read, random.Random(0).sample(range(files), files))
`;

/** The usual job: without root there is no lister and little read-ahead, and an older kernel sends every open and close. */
function userEpochs(sample: Sample): Scenario {
  return {
    ...epochs(sample),
    rows: rowsFor("us/file", `user-${sample}-cold`, `user-${sample}-staged`),
    subjects: [LARGE_DEFAULT_OF_USER],
    ...wholeTurns(ROUNDS, async (contender) => {
      const { filesystem } = contender;
      const { path, files, filesPerDirectory, fileBytes } = datasetOf(contender, sample);
      const words = ["/usr/bin/python3", "-I", "-c", PYTHON_EPOCH, path, ...[files, filesPerDirectory, fileBytes].map(String)];
      for (const state of ["cold", "staged"]) {
        await filesystem.remount({ snapshot: true, cacheOnDisk: true });
        if (state === "staged") await filesystem.stage?.(sample);
        await measure(contender, `user-${sample}-${state}`, files, () => runAs(filesystem, words));
      }
      // The pool leaves the disk before the next turn.
      await filesystem.remount({ snapshot: true });
    }),
  };
}

const create: Scenario = {
  rows: rowsFor("us/file", "create-110k"),
  ...wholeTurns(ROUNDS, async (contender) => {
    const dataset = datasetOf(contender, "110k", contender.number);
    await measure(contender, "create-110k", dataset.files, async () => {
      await onDataset("create", dataset, PROCESSES);
      await shell('sync -d "$1"', contender.filesystem.path);
    });
    await shell('rm -r "$1"', dataset.path);
    await contender.filesystem.remount();
  }),
};

const stream: Scenario = {
  rows: rowsFor("us/MiB", "stream-write", "stream-cold"),
  ...wholeTurns(ROUNDS, async (contender) => {
    const { filesystem, number, scaled } = contender;
    const mib = scaled(STREAM_MIB);
    const file = { path: join(filesystem.path, "stream"), seed: number, bytes: mib * MIB };
    await measure(contender, "stream-write", mib, () => onFile("write", file));
    await filesystem.remount();
    await measure(contender, "stream-cold", mib, () => onFile("stream", file));
    await shell('rm "$1"', file.path);
    await filesystem.remount();
  }),
};

export const MOUNT_CPU: Table = {
  name: "mount-cpu",
  subjects: [MEASURED, LARGE_DEFAULT],
  scenarios: [
    userEpochs("110k"),
    userEpochs("323k"),
    userEpochs("6k"),
    epochs("110k"),
    ...[epochs("6k"), epochs("323k"), create, stream].map((scenario) => ({ ...scenario, subjects: [MEASURED] })),
  ],
};
