/** Guests with RDMA in software (rdma_rxe), which the kernels of CI machines lack. */
import { copyFileSync } from "node:fs";
import { join } from "node:path";
import { KISEKI, tempDirectory } from "../../support/resources.ts";
import { boot } from "../boot.ts";
import { buildGuest } from "../guest.ts";

/** rdma_rxe asks for crc32 by name at run time, so it is not among its dependencies. */
const MODULES = ["crc32_generic", "ib_uverbs", "rdma_ucm", "rdma_rxe", "dummy", "veth", "sch_netem"];
const BUILD_TIMEOUT_MS = 100_000;
/** The longer script takes about 170 s on an idle machine. */
const RUN_TIMEOUT_MS = 840_000;
/** For a test that builds and runs a guest. */
export const MACHINE_TIMEOUT_MS = BUILD_TIMEOUT_MS + RUN_TIMEOUT_MS;

/** Runs a script of this directory in a guest, with the binary as /tmp/kiseki. Returns its exit status, then its PASS lines. */
export async function runInGuest(script: string): Promise<(number | string)[]> {
  const [exchange, files] = [tempDirectory("exchange-"), tempDirectory("files-")];
  copyFileSync(KISEKI, join(files, "kiseki"));
  copyFileSync(join(import.meta.dir, script), join(exchange, "run.sh"));
  const { status, output } = await boot(await buildGuest("6.1", MODULES), {
    exchange,
    files,
    timeoutMs: RUN_TIMEOUT_MS,
    instructionClock: true,
  });
  if (status !== 0) console.log(output);
  return [status, ...output.split("\n").filter((line) => line.startsWith("PASS "))];
}
