/** Programs that Debian 12 lacks, or has in too old a version. Each is installed once. */
import { join } from "node:path";
import { runOk } from "#test/support/harness.ts";
import { cachedDirectory } from "../../debian/cache.ts";

const INSTALL_TIMEOUT_MS = 900_000;
const PYTHON_PACKAGES = ["numpy==2.4.6", "pyarrow==25.0.1", "safetensors==0.8.0"];
/** Debian's has no parallel reads of one file. */
const RCLONE = "rclone>=1.68";

async function install(program: string, ...words: string[]): Promise<void> {
  await runOk(program, words, { timeoutMs: INSTALL_TIMEOUT_MS });
}

/** The path of a Python that has the packages. */
export async function modelPython(): Promise<string> {
  const directory = await cachedDirectory("bench-python", PYTHON_PACKAGES, async (into) => {
    await install("python3", "-m", "venv", into);
    await install(join(into, "bin/python"), "-m", "pip", "install", "--no-compile", "--only-binary", ":all:", ...PYTHON_PACKAGES);
  });
  return join(directory, "bin/python");
}

export async function currentRclone(): Promise<string> {
  const directory = await cachedDirectory("bench-rclone", RCLONE, async (into) => {
    if (Bun.which("micromamba") === null)
      throw new Error("micromamba is missing; install it, so that it can fetch rclone, or pass --no-peers");
    await install("micromamba", "create", "-y", "-p", join(into, "env"), "-c", "conda-forge", RCLONE);
  });
  return join(directory, "env/bin/rclone");
}
