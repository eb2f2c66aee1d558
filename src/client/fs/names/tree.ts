/**
 * Operations on a namespace's directory tree. Each is one delta, built from the cached state and rebuilt after a conflict.
 *
 *   tree.ts, rename.ts     create, link, unlink, rmdir and rename
 *   entries.ts             finds entries, builds their checks, and handles orphans
 *   new-inode.ts           the records of a new inode
 *   durable-tree.ts        syncs after each operation (-o dirsync)
 *   directory-reader.ts    readdir
 *
 * An operation finds its entries in ../inodes, commits a change that is conditional on their versions through ../shard, and then applies
 * the result to the cache.
 */

import { sumHashes } from "#client/crypto/file-id.ts";
import type { Check } from "#common/protocol/messages.ts";
import { dentryKey, dentryPrefix, inodeKey, inodePrefix } from "#common/protocol/model/record-keys.ts";
import { loadAcl, mayHaveAcl } from "../inodes/acls.ts";
import { setXattr } from "../inodes/attributes.ts";
import { requireMayAdd, requireMayChange, requireMayRemove } from "../inodes/flags.ts";
import type { Inode } from "../inodes/inode.ts";
import { inodePut, unchanged } from "../inodes/inode-change.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { DEFAULT_ACL } from "../posix/acl.ts";
import { now } from "../posix/clock.ts";
import { FsError } from "../posix/errno.ts";
import type { Caller, Name } from "../posix/vfs.ts";
import type { SmallFiles } from "../read/small-files.ts";
import { FileType } from "../records/inode-record.ts";
import { emptyChange } from "../shard/change.ts";
import { hashText } from "../shard/loaded.ts";
import { bump, dentryPut, Entries, entryOf, type Found, type RemovalChecks, withChange } from "./entries.ts";
import { type InodeDetails, NewInode } from "./new-inode.ts";
import { Renamer } from "./rename.ts";

/** The maximum link count, as in ext4. Here it only bounds the counter. */
const LINKS_MAX = 65_000;

export class Tree {
  readonly #namespace: NamespaceCache;
  readonly #entries: Entries;
  readonly #renamer: Renamer;

  /** `smallFiles`: null if nothing reads files through this namespace. */
  constructor(namespace: NamespaceCache, sessionId: Uint8Array, smallFiles: SmallFiles | null = null) {
    this.#namespace = namespace;
    this.#entries = new Entries(namespace, sessionId, smallFiles);
    this.#renamer = new Renamer(this.#entries);
  }

  /** See Renamer. Here and below, `request` is as in Change, and `access` is absent for the mount's own operations. */
  rename(
    from: Inode,
    name: Name,
    to: Inode,
    newName: Name,
    flags: number,
    request = 0,
    access?: RemovalChecks,
    whiteoutBy?: Caller,
  ): Promise<Inode | null> {
    return this.#renamer.rename(from, name, to, newName, flags, request, access, whiteoutBy);
  }

  /** The last handle of a deleted inode was closed. */
  dropOrphan(inode: Inode): Promise<void> {
    return this.#entries.dropOrphan(inode);
  }

  /** See Entries. */
  adoptOrphan(inode: Inode, sessionId: Uint8Array): Promise<void> {
    return this.#entries.adoptOrphan(inode, sessionId);
  }

  /**
   * Creates an inode and its entry. The same delta deletes `spent`, an empty file in another directory, so that it needs no inode of the
   * quota. Throws EEXIST, ENOENT (the directory or `spent` is gone).
   */
  async make(
    caller: Caller,
    dir: Inode,
    name: Name,
    mode: number,
    details: InodeDetails = {},
    spent: { readonly dir: Inode; readonly name: Name } | null = null,
  ): Promise<Inode> {
    requireMayAdd(dir);
    const old = spent && { ...spent, ...(await this.#entries.find(spent.dir, spent.name)) };
    if (old !== null && old.inode.nlink > 1) throw new FsError("EMLINK");
    const { shard, opening } = this.#namespace;
    const number = await this.#namespace.nextNumber();
    const defaultAcl = mayHaveAcl(dir, DEFAULT_ACL) ? await loadAcl(this.#namespace, dir, DEFAULT_ACL) : null;
    const created = new NewInode(number, caller, dir, defaultAcl, mode, details);
    const hash = shard.nameHash(dir.number, name);
    const key = dentryKey(dir.number, hash);
    created.named(hashText(hash));
    const nameIsFree: Check = { kind: "absent", key };
    const parentExists: Check = { kind: "present", key: inodeKey(dir.number) };
    const numberIsFree: Check = { kind: "absent", key: inodeKey(number) };
    const change = {
      checks: [nameIsFree, parentExists, numberIsFree],
      puts: [dentryPut(dir, key, name, created), ...created.puts(this.#namespace)],
      bumps: [bump(dir, created.type === FileType.DIRECTORY ? 1 : 0, 1, created.time)],
      leases: [number],
      request: caller.request ?? 0,
      isKnown: old === null && this.#entries.isKnown(dir, name, null),
    };
    if (details.isOpened === true) opening.add(number);
    const committing = shard.commit(
      old === null
        ? change
        : {
            ...change,
            checks: [...change.checks, this.#entries.entryIs(old.dir, old.name, old.entry), unchanged(old.inode)],
            deletes: [this.#entries.dentryKey(old.dir, old.name)],
            deletePrefixes: [inodePrefix(old.inode.number)],
            bumps: [...change.bumps, bump(old.dir, 0, -1, created.time)],
          },
    );
    const result = await committing.finally(() => opening.delete(number));
    if (!result.ok) {
      dir.directory.forgetName(name);
      if (result.failed.includes(numberIsFree)) throw created.rejectNumber(this.#namespace);
      if (!result.failed.includes(parentExists))
        throw new FsError(old === null || result.failed.includes(nameIsFree) ? "EEXIST" : "ENOENT");
      dir.markStale();
      throw new FsError("ENOENT");
    }
    this.#entries.entriesChanged(old === null ? [dir] : [dir, old.dir], result.counters);
    if (old !== null) {
      old.dir.directory.apply(old.name, null);
      old.inode.markGone();
    }
    dir.directory.apply(name, entryOf(created, result.seq, hash));
    const inode = created.adopt(this.#namespace, result.seq, result.leased.length > 0);
    inode.named(dir, name);
    for (const [key, value] of created.laterXattrs) await setXattr(this.#namespace, inode, key, value, 0);
    return inode;
  }

  /** Creates a regular file without a name (O_TMPFILE). It is an orphan, which the caller must open at once. */
  async makeUnnamed(caller: Caller, dir: Inode, mode: number): Promise<Inode> {
    requireMayAdd(dir);
    const number = await this.#namespace.nextNumber();
    const created = new NewInode(number, caller, dir, await loadAcl(this.#namespace, dir, DEFAULT_ACL), mode, {});
    const numberIsFree: Check = { kind: "absent", key: inodeKey(number) };
    const result = await this.#namespace.shard.commit({
      // With the directory's check, it is buffered exactly when a create would be.
      checks: [numberIsFree, { kind: "present", key: inodeKey(dir.number) }],
      puts: [...created.puts(this.#namespace), this.#entries.orphanPut(created)],
      leases: [number],
      isKnown: this.#namespace.isCurrent(dir) && !dir.isOrphan,
    });
    if (!result.ok) throw result.failed.includes(numberIsFree) ? created.rejectNumber(this.#namespace) : new FsError("ENOENT");
    const inode = created.adopt(this.#namespace, result.seq, result.leased.length > 0);
    inode.markOrphan();
    return inode;
  }

  /**
   * Gives an inode another name, or an open orphan of this session its first. The kernel asks for the latter only after O_TMPFILE.
   * Throws EEXIST, EMLINK, ENOENT, ESTALE.
   */
  async link(inode: Inode, dir: Inode, name: Name, request = 0): Promise<void> {
    const { shard } = this.#namespace;
    await inode.locked(async () => {
      using retry = this.#namespace.shard.queue.retrier(true);
      for (;;) {
        requireMayAdd(dir);
        requireMayChange(inode);
        if (inode.stored.nlink >= LINKS_MAX) throw new FsError("EMLINK");
        const isUnnamed = inode.isOrphan || inode.stored.nlink === 0;
        if (isUnnamed && (!inode.isRegular || inode.isGone || inode.openCount === 0)) throw new FsError("ENOENT");
        const orphanKeys = isUnnamed ? [this.#entries.orphanPut(inode).key] : [];
        const isOwnOrphan = orphanKeys.map((key): Check => ({ kind: "present", key }));
        const time = now();
        const hash = shard.nameHash(dir.number, name);
        const key = dentryKey(dir.number, hash);
        const attributes = withChange(inode.stored, time);
        attributes.nlink++;
        attributes.nameSum = sumHashes(attributes.nameSum, hashText(hash));
        const nameIsFree: Check = { kind: "absent", key };
        const parentExists: Check = { kind: "present", key: inodeKey(dir.number) };
        const result = await shard.commit({
          checks: [nameIsFree, parentExists, unchanged(inode), ...isOwnOrphan],
          deletes: orphanKeys,
          puts: [dentryPut(dir, key, name, inode), inodePut(inode.number, attributes)],
          bumps: [bump(dir, 0, 1, time)],
          request,
          // An orphan's link is not buffered: the node would delete the file if the session expired first.
          isKnown: !isUnnamed && this.#entries.isKnown(dir, name, null) && this.#namespace.isCurrent(inode),
        });
        if (result.ok) {
          if (isUnnamed) {
            inode.markLinked();
            inode.named(dir, name);
          }
          inode.committed(result.seq, attributes);
          this.#entries.entriesChanged([dir], result.counters);
          dir.directory.apply(name, entryOf(inode, result.seq, hash));
          return;
        }
        dir.directory.forgetName(name);
        if (result.failed.includes(nameIsFree)) throw new FsError("EEXIST");
        if (result.failed.some((check) => check === parentExists || isOwnOrphan.includes(check))) throw new FsError("ENOENT");
        await retry.afterConflict([inode]);
        await this.#namespace.fetch(inode.number);
      }
    });
  }

  /** Removes a name of a non-directory, and returns its inode. Throws ENOENT, EISDIR. */
  async unlink(dir: Inode, name: Name, request = 0, access?: Pick<RemovalChecks, "requireMayRemove">): Promise<Inode> {
    using retry = this.#namespace.shard.queue.retrier(true);
    for (;;) {
      const found = await this.#entries.find(dir, name);
      if (found.inode.isDirectory) throw new FsError("EISDIR");
      requireMayRemove(dir, found.inode);
      const done = await found.inode.locked(async () => {
        // Under the lock, because the removal of another link may have been ahead of this one.
        access?.requireMayRemove(dir, name, found.inode);
        const time = now();
        const change = emptyChange();
        change.bumps.push(bump(dir, 0, -1, time));
        const drop = this.#entries.dropName(dir, name, found, time, change);
        try {
          const isKnown = this.#entries.isKnown(dir, name, found);
          const result = await this.#namespace.shard.commit({ ...change, request, isKnown });
          if (!result.ok) return false;
          this.#entries.entriesChanged([dir], result.counters);
          drop(result.seq);
          return true;
        } finally {
          found.inode.endDelete();
        }
      });
      if (done) return found.inode;
      await retry.afterConflict([found.inode]);
      await this.#entries.refresh(dir, name, found.inode);
    }
  }

  /**
   * Removes names of distinct non-directories in one delta, which needs no leases. Returns false, and removes none, if any name or inode has
   * changed since it was found. Throws EPERM.
   */
  unlinkAll(dir: Inode, files: ReadonlyMap<Name, Found>): Promise<boolean> {
    // In the order in which a rename takes its locks.
    const inodes = Array.from(files.values(), ({ inode }) => inode).sort((a, b) => a.number - b.number);
    const lockFrom = (i: number): Promise<boolean> => inodes[i]?.locked(() => lockFrom(i + 1)) ?? this.#unlinkLocked(dir, files);
    return lockFrom(0);
  }

  async #unlinkLocked(dir: Inode, files: ReadonlyMap<Name, Found>): Promise<boolean> {
    for (const { inode } of files.values()) requireMayRemove(dir, inode);
    const time = now();
    const change = emptyChange();
    change.bumps.push(bump(dir, 0, -files.size, time));
    const drops = Array.from(files, ([name, found]) => this.#entries.dropName(dir, name, found, time, change));
    try {
      const result = await this.#namespace.shard.commit(change);
      if (!result.ok) return false;
      this.#entries.entriesChanged([dir], result.counters);
      for (const drop of drops) drop(result.seq);
      return true;
    } finally {
      for (const { inode } of files.values()) inode.endDelete();
    }
  }

  /** Removes an empty directory. Throws ENOENT, ENOTDIR, ENOTEMPTY. */
  async rmdir(dir: Inode, name: Name, request = 0, access?: RemovalChecks): Promise<Inode> {
    using retry = this.#namespace.shard.queue.retrier(true);
    for (;;) {
      const found = await this.#entries.find(dir, name);
      const { inode } = found;
      if (!inode.isDirectory) throw new FsError("ENOTDIR");
      requireMayRemove(dir, inode);
      access?.requireMayRemove(dir, name, inode);
      access?.requireVictim?.(inode);
      const isEmpty: Check = { kind: "empty", prefix: dentryPrefix(inode.number) };
      const entryIsUnchanged = this.#entries.entryIs(dir, name, found.entry);
      const result = await this.#namespace.shard.commit({
        checks: [isEmpty, entryIsUnchanged, inode.isCorrupt ? unchanged(inode) : { kind: "present", key: inodeKey(inode.number) }],
        deletes: [this.#entries.dentryKey(dir, name)],
        deletePrefixes: [inodePrefix(inode.number)],
        bumps: [bump(dir, -1, -1, now())],
        request,
        isKnown: this.#entries.isKnown(dir, name, found) && this.#namespace.directories.isKnownEmpty(inode),
      });
      if (result.ok) {
        this.#entries.entriesChanged([dir], result.counters);
        dir.directory.apply(name, null);
        // The directory stays cached, because it may be open or a working directory.
        inode.markOrphan();
        return inode;
      }
      if (result.failed.includes(isEmpty) && !result.failed.includes(entryIsUnchanged)) throw new FsError("ENOTEMPTY");
      await retry.afterConflict([inode]);
      await this.#entries.refresh(dir, name, inode);
    }
  }
}
