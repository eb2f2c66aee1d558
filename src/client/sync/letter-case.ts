/** Directories that ignore case, as on exFAT, SMB shares and ext4 with casefold. Two names can lead to one entry there. */
import type { Name } from "#client/fs/posix/vfs.ts";
import { keyOfPartial, uniqueName } from "./partial-names.ts";
import { type Directory, type ListedName, textOf } from "./tree.ts";

/** Equal for names that such a directory may confuse. Some also ignore Unicode's normal forms, or trailing dots and spaces. */
export function foldCase(name: Name): string {
  return textOf(name)
    .normalize("NFD")
    .toLowerCase()
    .replace(/[. ]+$/, "");
}

export function swapCase(name: Name): Name {
  return name.replace(/[A-Za-z]/g, (letter) => (letter < "a" ? letter.toLowerCase() : letter.toUpperCase()));
}

/** Whether a directory ignores case. Tries another spelling of one of its first names. null: none of these has a letter. */
export async function ignoresCase(directory: Directory): Promise<boolean | null> {
  if (!directory.traits.mayIgnoreCase) return false;
  let swapped: Name | null = null;
  for await (const page of directory.list()) {
    if (swapped === null) {
      // A partial name may be gone in a moment.
      const sample = page.find(({ name }) => swapCase(name) !== name && keyOfPartial(name) === null);
      if (sample === undefined) return null;
      swapped = swapCase(sample.name);
      if ((await directory.lookup(swapped)) === null) return false;
    }
    if (page.some(({ name }) => name === swapped)) return false;
  }
  return swapped === null ? null : true;
}

/** Whether a directory ignores case, tested with a new file. If that cannot be created, neither can two entries that collide. */
export async function ignoresCaseOfNewFile(directory: Directory, path: Name): Promise<boolean> {
  const name = uniqueName(path);
  const file = await directory.createFile(name).catch(() => null);
  if (file === null) return false;
  try {
    // NFS and FUSE keep a deleted file under another name while it is open.
    using created = file;
    await created.close();
    return (await directory.lookup(swapCase(name))) !== null;
  } finally {
    await directory.discard(name).catch(() => undefined);
  }
}

/** The entry that has the place of a source's name in the destination. */
export interface OtherCase extends ListedName {
  /** Whether the source has this entry. False: only the destination has it. */
  readonly isInSource: boolean;
}

/** The collisions, by the source's names. Of several that collide, the one that the destination has already keeps its place. */
export async function caseCollisions(
  source: AsyncIterable<readonly ListedName[]>,
  destination: Directory | null,
): Promise<Map<Name, OtherCase>> {
  const stored = Map.groupBy((await Array.fromAsync(destination?.list() ?? [])).flat(), ({ name }) => foldCase(name));
  const collisions = new Map<Name, OtherCase>();
  for (const [folded, entries] of Map.groupBy((await Array.fromAsync(source)).flat(), ({ name }) => foldCase(name))) {
    const present = stored.get(folded) ?? [];
    const existing = entries.find(({ name }) => present.some((other) => other.name === name));
    const first = existing ?? (entries[0] as ListedName);
    if (existing === undefined && present[0] !== undefined) collisions.set(first.name, { ...present[0], isInSource: false });
    for (const entry of entries) if (entry !== first) collisions.set(entry.name, { ...first, isInSource: true });
  }
  return collisions;
}
