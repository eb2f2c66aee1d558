/**
 * Debian's Open MPI, parallel HDF5 and PnetCDF. As on separate machines, each group of ranks has its own mount at the same path.
 *
 * - MPI-IO: independent and collective writes through a strided view; over another rank's data; in atomic mode; through the shared file
 *   pointer.
 * - HDF5: independent writes to a chunked dataset, and over a fill value; collective ones with compression.
 * - PnetCDF: independent writes after NC_FILL; collective ones to a record variable.
 */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

/** Those of mpi-job.c. */
const CASES = 10;
/** The mount of each rank. Neighbouring ranks share pages, both within a mount and between two. */
const PLACEMENT = [0, 0, 0, 1, 2, 1, 2, 2];
const ROUNDS = process.env.KISEKI_TEST_LONG === undefined ? 1 : 25;
const JOB_TIMEOUT_MS = ROUNDS * 60_000;

setDefaultTimeout(2 * JOB_TIMEOUT_MS);
afterAll(cleanUp);

/** The ranks outnumber the cores, and talk through shared memory. Nothing here concerns I/O. */
const MPIRUN =
  "mpirun --allow-run-as-root --oversubscribe --bind-to none --mca mpi_yield_when_idle 1 --mca plm isolated --mca pml ob1 --mca btl self,vader";

let node: TestNode;
const mounts: TestMount[] = [];
let program: string;

beforeAll(async () => {
  program = join(tempDirectory("mpi-"), "mpi-job");
  const libraries = (await runOk("pkg-config", ["--cflags", "--libs", "hdf5-openmpi", "pnetcdf"])).trim().split(/\s+/);
  await runOk("gcc", ["-O1", "-Wall", "-Werror", "-o", program, join(import.meta.dir, "mpi-job.c"), ...libraries]);
  node = await TestNode.start();
  while (mounts.length < new Set(PLACEMENT).size) mounts.push(await TestMount.mount(node));
});

/** Runs one rank for each entry of `on`, in a network namespace without a route out. Returns the lines about wrong files. */
async function wrongFiles(action: "write" | "verify", layer: string, on: readonly TestMount[]): Promise<string[]> {
  const common = tempDirectory("scratch-");
  const bindOwnMount = `mount --bind "$0" "${common}" && exec "$@"`;
  const command = [program, action, join(common, layer), String(ROUNDS)];
  const ranks = on.flatMap(({ path }) => [":", "-n", "1", "unshare", "--mount", "sh", "-c", bindOwnMount, path, ...command]).slice(1);
  const job = `ip link set lo up && exec ${MPIRUN} --mca io ${layer} "$@"`;
  const output = await runOk("unshare", ["--net", "--mount", "sh", "-c", job, "job", ...ranks], { timeoutMs: JOB_TIMEOUT_MS });
  const lines = output.trimEnd().split("\n");
  expect(lines).toHaveLength(ROUNDS * CASES);
  return lines.filter((line) => !line.endsWith(": right"));
}

test.each(["ompio", "romio321"])(
  "[SHARE-3] MPI-IO, HDF5 and PnetCDF store right files from 8 ranks on 3 mounts, with %s",
  async (layer) => {
    await runOk("mkdir", [join(mounts[0].path, layer)]);
    const inJob = await wrongFiles(
      "write",
      layer,
      PLACEMENT.map((index) => mounts[index]),
    );
    await using fresh = await TestMount.mount(node);
    expect({ inJob, stored: await wrongFiles("verify", layer, [fresh]) }).toEqual({ inJob: [], stored: [] });
  },
);
