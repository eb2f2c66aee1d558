/** Programs that Debian 12 lacks, or has in too old a version. Each is installed once. */
import { join } from "node:path";
import { runOk } from "#test/support/harness.ts";
import { cachedDirectory } from "../../debian/cache.ts";
import { readable } from "./user.ts";

const INSTALL_TIMEOUT_MS = 900_000;
const PYTHON_PACKAGES = ["python=3.14", "numpy=2.5.5", "pyarrow=24.0.0", "safetensors=0.7.0"];
/** Debian's has no parallel reads of one file. */
const RCLONE = "rclone>=1.72";
const SEAWEEDFS = "seaweedfs=4.18";

/** The path of `program` in an environment that has `packages` from conda-forge. */
async function fromCondaForge(program: string, packages: readonly string[]): Promise<string> {
  const directory = await cachedDirectory(`bench-${program}`, packages, async (into) => {
    if (Bun.which("micromamba") === null) throw new Error(`micromamba is missing; install it, so that it can fetch ${packages.join(", ")}`);
    await runOk("micromamba", ["create", "-y", "-p", join(into, "env"), "-c", "conda-forge", ...packages], {
      timeoutMs: INSTALL_TIMEOUT_MS,
    });
  });
  return join(directory, "env/bin", program);
}

/** The path of a Python that has the packages, and that the ordinary user can run. */
export async function modelPython(): Promise<string> {
  const environment = join(await fromCondaForge("python", PYTHON_PACKAGES), "../..");
  return join(await readable(environment), "bin/python");
}

export function currentRclone(): Promise<string> {
  return fromCondaForge("rclone", [RCLONE]);
}

export function seaweedBinary(): Promise<string> {
  return fromCondaForge("weed", [SEAWEEDFS]);
}
