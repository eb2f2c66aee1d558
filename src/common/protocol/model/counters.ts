/** Applies a bump to a directory's counters. The node does this, and a mount predicts it during write-behind. */
import type { Bump, Counters } from "../messages.ts";

/** Counts add up, and the later time wins. */
export function bumped(before: Counters, bump: Bump): Counters {
  const isNewer = bump.mtimeSec === before.mtimeSec ? bump.mtimeNsec > before.mtimeNsec : bump.mtimeSec > before.mtimeSec;
  const { mtimeSec, mtimeNsec } = isNewer ? bump : before;
  return { links: before.links + bump.links, entries: before.entries + bump.entries, mtimeSec, mtimeNsec, bumps: before.bumps + 1 };
}
