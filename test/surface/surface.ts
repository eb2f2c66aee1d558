/** The public surface: the checked-in list, and the entries of a binary. */
import { readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { FORGET_MOUNTS } from "../support/mount/test-mount.ts";
import { tempDirectory } from "../support/resources.ts";
import { run } from "../support/run.ts";

export const LIST = join(import.meta.dir, "surface.txt");
/** Some 200 short commands, on a loaded machine. */
export const OBSERVE_TIMEOUT_MS = 600_000;

/** Commands without arguments, such as `kiseki status`, look at the whole machine: they must find only this node and this mount. */
const NAMESPACES = ["--mount", "--net", "--pid", "--kill-child", "--mount-proc", "--propagation", "private"];
const ISOLATE = `${FORGET_MOUNTS}; ip link set lo up && mount -t tmpfs tmpfs /run && "$@"`;

export function listed(): string[] {
  return readFileSync(LIST, "utf8")
    .split("\n")
    .filter((line) => line !== "" && !line.startsWith("#"));
}

/** `skipped`: why steps gave no entries. @throws Error when the node or the mount does not work at all */
export async function observe(binary: string): Promise<{ entries: Set<string>; skipped: string }> {
  const observer = [process.execPath, join(import.meta.dir, "observe.ts"), resolve(binary)];
  const { status, stdout, stderr } = await run("unshare", [...NAMESPACES, "bash", "-c", ISOLATE, "observe", ...observer], {
    cwd: tempDirectory("surface-"),
    timeoutMs: OBSERVE_TIMEOUT_MS,
  });
  if (status !== 0) throw new Error(`observing ${binary} failed:\n${stderr}`);
  return { entries: new Set(stdout.trim().split("\n")), skipped: stderr };
}
