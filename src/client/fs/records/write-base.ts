/** The stored state of a file when its buffered writes were last known to be the newest. */
import type { InodeAttributes } from "./inode-record.ts";

export type WriteBase = Readonly<Pick<InodeAttributes, "generation" | "size" | "allocated" | "ctimeSec" | "ctimeNsec">> & {
  /** The writes had their ranges until the node took those, so the node may know which bytes have changed since. */
  readonly hasLapsed?: boolean;
};

/** Any stored byte is newer than this. */
export const UNKNOWN_BASE: WriteBase = { generation: 0, size: 0, allocated: 0, ctimeSec: 0, ctimeNsec: 0 };

/** Key rotation gives a file a new generation, but leaves its times alone. */
export function isSameContent(a: WriteBase, b: WriteBase): boolean {
  return a.size === b.size && (a.generation === b.generation || (a.ctimeSec === b.ctimeSec && a.ctimeNsec === b.ctimeNsec));
}
