/** Checks that updatedb(8), of plocate or mlocate, skips kiseki mounts. */
import { readFileSync } from "node:fs";
import { MOUNT_TYPE } from "../shared/mounts/mountpoint.ts";
import type { Diagnosis } from "./checks.ts";

export function updatedb(path = "/etc/updatedb.conf"): Diagnosis {
  const name = "updatedb";
  let text: string;
  try {
    text = readFileSync(path, "utf8");
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === "ENOENT") return { name, state: "well", found: `there is no ${path}`, cure: null };
    return { name, state: "could", found: `${path} can't be read (${code})`, cure: `check that its PRUNEFS has ${MOUNT_TYPE}` };
  }
  // updatedb compares whole types and ignores their case, so "fuse" is not enough.
  const pruned = /^\s*PRUNEFS\s*=\s*"([^"]*)"/m.exec(text)?.[1] ?? "";
  if (pruned.toLowerCase().split(/\s+/).includes(MOUNT_TYPE)) return { name, state: "well", found: "skips kiseki mounts", cure: null };
  return {
    name,
    state: "could",
    found: `${path} lets it walk kiseki mounts, and store their file names in plaintext on the local disk`,
    cure: `add ${MOUNT_TYPE} to PRUNEFS in ${path}, and run updatedb, as root`,
  };
}
