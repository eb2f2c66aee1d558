/**
 * Adds up the space that a dataset needs, before the walk has stored it. It lists the directories without the content of small files, and
 * writes nothing. It errs on the low side, so that it refuses no dataset that fits.
 */
import { RESERVED_NAME } from "#client/fs/posix/vfs.ts";
import { INLINE_FILE_MAX_BYTES } from "#client/fs/read/small-files.ts";
import { FileType, type InodeAttributes } from "#client/fs/records/inode-record.ts";
import type { FileRef } from "#client/fs/shard/loaded.ts";
import { TimeSlices } from "#common/async/time-slices.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { dentryKey, NAME_HASH_BYTES } from "#common/protocol/model/record-keys.ts";
import type { Canonical } from "../canonical/canonical.ts";
import { LinkResolver, type MountedTree, typeOf } from "./links.ts";
import { DIRECTORIES_AT_ONCE, FILES_AT_ONCE, PAGE_ENTRIES, type Top } from "./walk.ts";

/** Nine tenths of what the rows of an empty file take in a manifest, and of what those of its content add. */
const ROWS_BYTES = 900;
const CONTENT_ROWS_BYTES = 200;
/** The files that are counted through symbolic or hard links. Each takes about 32 bytes of memory, and further ones are left out. */
const LINKED_MAX = 2_000_000;

export interface SurveyOptions {
  readonly canonical: Canonical;
  readonly mounted: MountedTree | null;
  readonly signal: AbortSignal;
  /** Whether the pool may have chunks of this file already. */
  readonly mayHaveChunks: (ino: number) => boolean;
  /** The survey ends once it has found this much. */
  readonly maxBytes: number;
}

/** @throws the signal's reason, and node or transport errors */
export async function surveyBytes(top: Top, { canonical, mounted, signal, mayHaveChunks, maxBytes }: SurveyOptions): Promise<number> {
  const slices = new TimeSlices(signal);
  const resolver = new LinkResolver(canonical, mounted);
  const directories: FileRef[] = [];
  const seenDirectories = new Set<number>();
  /** The counted files that can be reached again. */
  const linked = new Set<number>();
  let bytes = 0;
  const count = (ino: number, { mode, fileId, allocated, nlink }: InodeAttributes, isTarget = false): void => {
    if ((mode & FileType.MASK) === FileType.DIRECTORY) {
      if (!seenDirectories.has(ino) && !top.ancestors.has(ino)) directories.push({ number: ino, fileId });
      seenDirectories.add(ino);
      return;
    }
    if (linked.has(ino)) return;
    if (isTarget || nlink > 1) {
      if (linked.size === LINKED_MAX) return;
      linked.add(ino);
    }
    bytes += ROWS_BYTES + (allocated > 0 ? CONTENT_ROWS_BYTES : 0);
    if (allocated <= INLINE_FILE_MAX_BYTES || !mayHaveChunks(ino)) bytes += allocated;
  };
  const follow = async (dir: FileRef, link: string): Promise<void> => {
    const resolved = await resolver.resolve(dir.number, link);
    if ("reason" in resolved) return;
    const { target, steps } = resolved;
    const isListed = typeOf(target) !== FileType.DIRECTORY && seenDirectories.has(steps.at(-1)?.directory.ino ?? dir.number);
    if (!isListed) count(target.inode.ino, target.attributes, true);
  };
  const list = async (dir: FileRef): Promise<void> => {
    for (let after: Uint8Array | undefined = new Uint8Array(); after !== undefined && bytes <= maxBytes;) {
      const { entries, more } = await canonical.list(dir.number, after, PAGE_ENTRIES, 0);
      const links: string[] = [];
      for (const { hash, dentry, inode } of entries) {
        await slices.pause();
        if (inode?.attr == null) continue;
        const { name, attributes } = canonical.entry(dir, dentryKey(dir.number, hash.slice(0, NAME_HASH_BYTES)), dentry, inode.attr);
        if (dir.number !== ROOT_INO || name !== RESERVED_NAME) count(inode.ino, attributes);
        if (typeOf({ attributes }) === FileType.SYMLINK) links.push(attributes.target);
      }
      while (links.length > 0) await Promise.all(links.splice(-FILES_AT_ONCE).map((link) => follow(dir, link)));
      after = more ? entries.at(-1)?.hash : undefined;
    }
  };
  count(top.ino, top.attributes);
  while (directories.length > 0 && bytes <= maxBytes) await Promise.all(directories.splice(-DIRECTORIES_AT_ONCE).map(list));
  return bytes;
}
