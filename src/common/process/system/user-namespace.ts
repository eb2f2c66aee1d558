/**
 * In a user namespace (user_namespaces(7)), user 0 may be any user of the machine, and every user without a mapping shows as one
 * "overflow" id. A rootless container has its own /run and /tmp. After `unshare -Ur`, those of the machine's root are still in place.
 */
import { accessSync, constants, readFileSync, statSync } from "node:fs";
import { orDefault } from "#common/or-default.ts";

/** The initial namespace maps all ids, in one range. */
const ALL_IDS = 2 ** 32 - 1;
/** The kernel's default of kernel.overflowuid. */
const OVERFLOW_UID = 65_534;

/** The numbers in each line of a file, or null if there is no such file, as on a kernel without user namespaces. */
function numbersIn(path: string): number[][] | null {
  const lines = orDefault(null, () => readFileSync(path, "latin1").trim().split("\n"));
  return lines?.map((line) => line.trim().split(/\s+/).map(Number)) ?? null;
}

export function isInUserNamespace(): boolean {
  return numbersIn("/proc/self/uid_map")?.some(([, , count]) => count !== ALL_IDS) === true;
}

/** This process's effective user, as the parent namespace knows it. */
export function outerUid(): number {
  const uid = process.geteuid?.() ?? 0;
  for (const [inner = 0, outer = 0, count = 0] of numbersIn("/proc/self/uid_map") ?? []) {
    if (uid >= inner && uid < inner + count) return outer + uid - inner;
  }
  return uid;
}

/** Whether a file that shows this owner may belong to any user of the machine, root included. */
export function isUnmappedUid(uid: number): boolean {
  return isInUserNamespace() && uid === (numbersIn("/proc/sys/kernel/overflowuid")?.[0]?.[0] ?? OVERFLOW_UID);
}

/** The user whose default places in this system directory apply. User 0 of a namespace gets root's only if the directory is its own. */
export function uidForDefaultsIn(directory: string): number {
  const uid = process.geteuid?.() ?? 0;
  if (uid !== 0 || !isInUserNamespace()) return uid;
  try {
    accessSync(directory, constants.W_OK);
    return statSync(directory).uid === 0 ? 0 : outerUid();
  } catch {
    return outerUid();
  }
}
