/**
 * A pod's fsGroup. The kubelet would change the group of every file at each start of a pod. Only the root directory gets it here, with the
 * setgid bit, so that new files and directories inherit it.
 */
import { chmodSync, chownSync, statSync } from "node:fs";
import { ID_MAX } from "#common/config/syntax/accounts.ts";
import type { FsGroupPolicy } from "../volumes/attributes.ts";
import { InvalidVolume, quoted } from "../volumes/volume-error.ts";

/** The mode bits g+rwxs. */
const GROUP_BITS = 0o2070;
const OTHERS_WRITE = 0o002;
const PERMISSION_BITS = 0o7777;
/** The id that makes chown(2) leave an owner or group unchanged. */
const UNCHANGED = -1;

/** The pod's fsGroup, or null if the pod has none. @throws InvalidVolume */
export function parseFsGroup(text: string): number | null {
  if (text === "") return null;
  if (/^\d{1,10}$/.test(text) && Number(text) <= ID_MAX) return Number(text);
  throw new InvalidVolume(`fsGroup: expected a number from 0 to ${ID_MAX}, got ${quoted(text)}`);
}

/** Returns the reason why the pod may be unable to write, or null. It waits for the mount, so the plugin calls it through root-calls.ts. */
export function applyFsGroup(root: string, group: number, policy: Exclude<FsGroupPolicy, "never">): string | null {
  const { gid, mode } = statSync(root);
  if (policy === "unowned" && gid !== 0) {
    if (gid === group || (mode & OTHERS_WRITE) !== 0) return null;
    return `the volume's root keeps its group ${gid}; add ${gid} to the pod's supplementalGroups, or give the volume the attribute fsGroup: always`;
  }
  // The mode first: after a kill in between, the root still counts as unowned.
  if ((mode & GROUP_BITS) !== GROUP_BITS) chmodSync(root, (mode & PERMISSION_BITS) | GROUP_BITS);
  if (gid !== group) chownSync(root, UNCHANGED, group);
  return null;
}
