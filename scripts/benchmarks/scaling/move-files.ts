/** The application of these benchmarks: it writes or reads whole files, in random order. */
import { runOk } from "#test/support/harness.ts";

/** As the pictures of a training set, and a data loader's workers. */
export const SMALL_FILE_BYTES = 110_000;
export const SMALL_FILE_THREADS = 64;
const TIMEOUT_MS = 600_000;

const PROGRAM = `
import concurrent.futures, os, random, sys
mode, directory = sys.argv[1:3]
count, size, threads = map(int, sys.argv[3:])
def move(number):
    with open(f"{directory}/{number}", mode + "b", buffering=0) as file:
        for at in range(0, size, 1 << 20):
            part = min(1 << 20, size - at)
            assert (len(file.read(part)) if mode == "r" else file.write(os.urandom(part))) == part
if mode == "w": os.mkdir(directory)
list(concurrent.futures.ThreadPoolExecutor(threads).map(move, random.sample(range(count), count)))
if mode == "w": os.fsync(os.open(directory, os.O_RDONLY))
`;

export interface Files {
  readonly count: number;
  readonly bytes: number;
  readonly threads: number;
}

/** "w" creates the directory, and returns when its files are durable. */
export async function moveFiles(mode: "r" | "w", directory: string, { count, bytes, threads }: Files): Promise<void> {
  await runOk("python3", ["-Ic", PROGRAM, mode, directory, ...[count, bytes, threads].map(String)], { timeoutMs: TIMEOUT_MS });
}
