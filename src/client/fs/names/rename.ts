/** rename(2): one delta that moves, replaces or exchanges names, with checks that prevent directory cycles. */

import { sumHashes } from "#client/crypto/file-id.ts";
import { pushAll } from "#common/arrays.ts";
import type { Check } from "#common/protocol/messages.ts";
import { dentryKey, dentryPrefix, inodeKey, inodePrefix } from "#common/protocol/model/record-keys.ts";
import { requireMayAdd, requireMayRemove } from "../inodes/flags.ts";
import type { Inode } from "../inodes/inode.ts";
import { inodePut, unchanged } from "../inodes/inode-change.ts";
import { now } from "../posix/clock.ts";
import { FsError } from "../posix/errno.ts";
import { type Caller, type Name, RenameFlag } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import { emptyChange, type FullChange } from "../shard/change.ts";
import { CorruptionError } from "../shard/corruption.ts";
import { hashText } from "../shard/loaded.ts";
import { bump, dentryPut, type Entries, entryOf, type Found, type RemovalChecks, withChange } from "./entries.ts";
import { NewInode } from "./new-inode.ts";

/** A directory's move checks each of its new ancestors. With its other items, these must fit one commit (COMMIT_ITEMS_MAX). */
const ANCESTORS_MAX = 1_000;

export class Renamer {
  readonly #entries: Entries;

  constructor(entries: Entries) {
    this.#entries = entries;
  }

  /**
   * Supports RENAME_NOREPLACE and RENAME_EXCHANGE. With `whiteoutBy` (RENAME_WHITEOUT), the old name becomes that caller's character device
   * 0:0. Returns the replaced inode, for the caller to clean up.
   */
  async rename(
    from: Inode,
    name: Name,
    to: Inode,
    newName: Name,
    flags: number,
    request = 0,
    access?: RemovalChecks,
    whiteoutBy?: Caller,
  ): Promise<Inode | null> {
    const exchange = (flags & RenameFlag.EXCHANGE) !== 0;
    using retry = this.#entries.namespace.shard.queue.retrier(true);
    for (;;) {
      const source = await this.#entries.find(from, name);
      const target = await this.#entries.findMaybe(to, newName);
      if (target === null && exchange) throw new FsError("ENOENT");
      requireMayRemove(from, source.inode);
      if (target === null) requireMayAdd(to);
      else requireMayRemove(to, target.inode);
      // A rename rewrites the attributes, and placeholder attributes must never be stored.
      for (const moved of exchange ? [source, target] : [source])
        if (moved?.inode.isCorrupt) throw new CorruptionError(`inode ${moved.inode.ino}`);
      if (target !== null && (flags & RenameFlag.NOREPLACE) !== 0) throw new FsError("EEXIST");
      if (target?.inode === source.inode) {
        if (await this.#areBoth(from, name, to, newName, source.inode)) return null;
        await retry.afterConflict([source.inode]);
        continue;
      }
      access?.requireMayRemove(from, name, source.inode);
      if (target !== null) access?.requireMayRemove(to, newName, target.inode);
      access?.requireVictim?.(target?.inode ?? null);
      if (from !== to && source.inode.isDirectory) access?.requireMayReparent(from, name, source.inode);
      if (from !== to && exchange && target?.inode.isDirectory === true) access?.requireMayReparent(to, newName, target.inode);
      const change = { ...emptyChange(), request };
      const ancestors: Inode[] = [];
      if (from !== to) {
        if (source.inode.isDirectory) await this.#checkNotInside(source.inode, to, change.checks, ancestors);
        if (exchange && target?.inode.isDirectory === true) await this.#checkNotInside(target.inode, from, change.checks, ancestors);
      }
      const whiteout =
        whiteoutBy === undefined
          ? null
          : new NewInode(await this.#entries.namespace.nextNumber(), whiteoutBy, from, null, FileType.CHARACTER, {});
      const involved = [source.inode, ...(target === null ? [] : [target.inode])].sort((a, b) => a.number - b.number);
      const attempt = (): Promise<Inode | null | "conflict"> =>
        exchange && target !== null
          ? this.#exchange(from, name, source, to, newName, target, change)
          : this.#replace(from, name, source, to, newName, target, change, whiteout).finally(() => target?.inode.endDelete());
      const [first, second] = involved as [Inode, Inode | undefined];
      const outcome = await first.locked(() => (second === undefined ? attempt() : second.locked(attempt)));
      if (outcome !== "conflict") return outcome;
      await retry.afterConflict([...involved, ...ancestors]);
      await this.#entries.refresh(from, name, source.inode);
      await this.#entries.refresh(to, newName, target?.inode ?? null);
      for (const dir of new Set([from, to])) if (!(await this.#entries.refetch(dir))) throw new FsError("ENOENT");
    }
  }

  async #replace(
    from: Inode,
    name: Name,
    source: Found,
    to: Inode,
    newName: Name,
    target: Found | null,
    change: FullChange,
    whiteout: NewInode | null,
  ): Promise<Inode | null | "conflict"> {
    const { inode } = source;
    const isDirectory = inode.isDirectory;
    const replaced = target?.inode ?? null;
    if (replaced !== null) {
      if (isDirectory && !replaced.isDirectory) throw new FsError("ENOTDIR");
      if (!isDirectory && replaced.isDirectory) throw new FsError("EISDIR");
    }
    const time = now();
    const hash = this.#entries.namespace.shard.nameHash(to.number, newName);
    const newKey = dentryKey(to.number, hash);
    const oldHash = this.#entries.namespace.shard.nameHash(from.number, name);
    const oldKey = dentryKey(from.number, oldHash);
    const targetIsEmpty: Check | null = replaced?.isDirectory === true ? { kind: "empty", prefix: dentryPrefix(replaced.number) } : null;
    if (targetIsEmpty !== null) change.checks.push(targetIsEmpty);
    change.checks.push({ kind: "version", key: oldKey, version: source.entry.version }, unchanged(inode), {
      kind: "present",
      key: inodeKey(to.number),
    });
    change.checks.push(target === null ? { kind: "absent", key: newKey } : this.#entries.entryIs(to, newName, target.entry));
    const attributes = withChange(inode.stored, time);
    if (isDirectory) attributes.parent = to.number;
    attributes.nameSum = sumHashes(sumHashes(attributes.nameSum, hashText(oldHash)), hashText(hash));
    if (whiteout === null) change.deletes.push(oldKey);
    else {
      whiteout.named(hashText(oldHash));
      change.checks.push({ kind: "absent", key: inodeKey(whiteout.number) });
      pushAll(change.puts, [dentryPut(from, oldKey, name, whiteout), ...whiteout.puts(this.#entries.namespace)]);
    }
    const whiteouts = whiteout === null ? 0 : 1;
    change.puts.push(dentryPut(to, newKey, newName, inode), inodePut(inode.number, attributes));
    const movedLinks = isDirectory ? 1 : 0;
    const lostLinks = replaced?.isDirectory === true ? 1 : 0;
    const lostEntries = replaced === null ? 0 : 1;
    if (from === to) {
      change.bumps.push(bump(from, -lostLinks, whiteouts - lostEntries, time));
    } else {
      change.bumps.push(bump(from, -movedLinks, whiteouts - 1, time), bump(to, movedLinks - lostLinks, 1 - lostEntries, time));
    }
    let dropped = (_seq: number): void => undefined;
    if (replaced !== null) {
      if (replaced.isDirectory) change.deletePrefixes.push(inodePrefix(replaced.number));
      else dropped = this.#entries.dropLink(replaced, hash, time, change);
    }
    // A whiteout is not buffered, because a rebase could apply it without the rename.
    const isKnown =
      whiteout === null &&
      this.#entries.isKnown(from, name, source) &&
      this.#entries.isKnown(to, newName, target) &&
      (replaced?.isDirectory !== true || this.#entries.namespace.directories.isKnownEmpty(replaced));
    const result = await this.#entries.namespace.shard.commit({ ...change, isKnown, leases: isKnown ? [] : this.#cachedOf(from, to) });
    if (!result.ok) {
      if (result.failed.length === 1 && result.failed.every((check) => check === targetIsEmpty)) throw new FsError("ENOTEMPTY");
      return "conflict";
    }
    this.#entries.entriesChanged(from === to ? [from] : [from, to], result.counters);
    inode.committed(result.seq, attributes);
    inode.named(to, newName);
    from.directory.apply(name, whiteout && entryOf(whiteout, result.seq, oldHash));
    to.directory.apply(newName, entryOf(inode, result.seq, hash));
    dropped(result.seq);
    if (replaced?.isDirectory === true) replaced.markOrphan();
    return replaced;
  }

  async #exchange(
    from: Inode,
    name: Name,
    source: Found,
    to: Inode,
    newName: Name,
    target: Found,
    change: FullChange,
  ): Promise<null | "conflict"> {
    const { shard } = this.#entries.namespace;
    const time = now();
    const oldHash = shard.nameHash(from.number, name);
    const newHash = shard.nameHash(to.number, newName);
    const [one, other] = [withChange(source.inode.stored, time), withChange(target.inode.stored, time)];
    const moved = sumHashes(hashText(oldHash), hashText(newHash));
    one.nameSum = sumHashes(one.nameSum, moved);
    other.nameSum = sumHashes(other.nameSum, moved);
    if (source.inode.isDirectory) one.parent = to.number;
    if (target.inode.isDirectory) other.parent = from.number;
    change.checks.push(this.#entries.entryIs(from, name, source.entry), this.#entries.entryIs(to, newName, target.entry));
    change.checks.push(unchanged(source.inode), unchanged(target.inode));
    change.puts.push(
      dentryPut(from, dentryKey(from.number, oldHash), name, target.inode),
      dentryPut(to, dentryKey(to.number, newHash), newName, source.inode),
      inodePut(source.inode.number, one),
      inodePut(target.inode.number, other),
    );
    const links = (source.inode.isDirectory ? 1 : 0) - (target.inode.isDirectory ? 1 : 0);
    if (from === to) change.bumps.push(bump(from, 0, 0, time));
    else change.bumps.push(bump(from, -links, 0, time), bump(to, links, 0, time));
    const result = await shard.commit({ ...change, leases: this.#cachedOf(from, to) });
    if (!result.ok) return "conflict";
    this.#entries.entriesChanged(from === to ? [from] : [from, to], result.counters);
    source.inode.committed(result.seq, one);
    target.inode.committed(result.seq, other);
    source.inode.named(to, newName);
    target.inode.named(from, name);
    from.directory.apply(name, entryOf(target.inode, result.seq, oldHash));
    to.directory.apply(newName, entryOf(source.inode, result.seq, newHash));
    return null;
  }

  /** The kernel keeps a renamed dentry cached, so its new directory needs a lease, even if it is contended. */
  #cachedOf(from: Inode, to: Inode): number[] {
    const { kernel } = this.#entries.namespace;
    return from === to ? [] : [from, to].filter(({ ino }) => kernel?.cachesNames?.(ino) === true).map(({ number }) => number);
  }

  /** Adds checks that keep concurrent renames from moving `dir` inside `moved`. Throws EINVAL if it is already there, and ELOOP. */
  async #checkNotInside(moved: Inode, dir: Inode, checks: Check[], ancestors: Inode[]): Promise<void> {
    let at = dir;
    while (ancestors.length <= ANCESTORS_MAX) {
      if (at === moved) throw new FsError("EINVAL");
      if (at.isCorrupt) throw new CorruptionError(`inode ${at.ino}`);
      if (at.stored.parent === 0 || at.stored.parent === at.number) return;
      checks.push(unchanged(at));
      ancestors.push(at);
      at = await this.#entries.namespace.get(at.stored.parent);
    }
    throw new FsError("ELOOP");
  }

  /** Asks the node whether both names refer to the inode, because the two cached entries may differ in age. */
  async #areBoth(from: Inode, name: Name, to: Inode, newName: Name, inode: Inode): Promise<boolean> {
    if (from === to && name === newName) return true;
    const [one, other] = await Promise.all([
      this.#entries.namespace.directories.lookupNow(from, name),
      this.#entries.namespace.directories.lookupNow(to, newName),
    ]);
    return one?.inode === inode && other?.inode === inode;
  }
}
