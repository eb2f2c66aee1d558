/**
 * Keeps a sync from changing its own source. Links, bind mounts and mounts of a namespace give one directory many paths, so this compares
 * identities.
 */
import { EntryError, type Side } from "./failures.ts";
import type { Directory } from "./tree.ts";

/** Whether `inner` is `outer`, or lies below it in one filesystem or namespace. */
export async function isWithin(inner: Directory, outer: Directory): Promise<boolean> {
  return (await isSameDirectory(inner, outer)) || intersect(await inner.ancestors(), await outer.identities());
}

export async function isSameDirectory(one: Directory, other: Directory): Promise<boolean> {
  return intersect(await one.identities(), await other.identities());
}

function intersect(some: readonly string[], others: readonly string[]): boolean {
  return !new Set(some).isDisjointFrom(new Set(others));
}

/** Two separate trees can still meet further down: at a mount point, or after a rename during the run. */
export class OverlapGuard {
  /** The identities of each side's root, and of the mount points that were entered below it. */
  readonly #tops = { source: new Set<string>(), destination: new Set<string>() };

  async addTop(side: Side, directory: Directory): Promise<void> {
    for (const identity of await directory.identities()) this.#tops[side].add(identity);
  }

  /** Call it before reading or changing any directory below a root. @throws EntryError if that belongs to the other side */
  async enter(side: Side, directory: Directory): Promise<void> {
    const other = side === "source" ? "destination" : "source";
    const { isMountPoint } = directory.traits;
    const identities = [...(await directory.identities()), ...(isMountPoint ? await directory.ancestors() : [])];
    if (identities.some((identity) => this.#tops[other].has(identity)))
      throw new EntryError(side, `this is the ${other}, or a part of it; exclude it`);
    if (isMountPoint) await this.addTop(side, directory);
  }
}
