/**
 * Decides which name changes of a refused batch still apply. The node's state wins every conflict.
 *
 * The name changes of an existing inode apply together or are cancelled together. A cancellation keeps a name occupied, which can cancel others, so
 * the decision is repeated until it is stable.
 */

import { nameHash } from "#client/crypto/name-hash.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { Check } from "#common/protocol/messages.ts";
import { dentryKey, dentryPrefix, inodeKey } from "#common/protocol/model/record-keys.ts";
import { narrowedMode } from "../posix/acl.ts";
import { InodeFlag } from "../posix/vfs.ts";
import type { InodeAttributes } from "../records/inode-record.ts";
import { isDirectory } from "../records/inode-record.ts";
import { aclSummaryOf } from "../records/spare-fields.ts";
import type { FileRef } from "../shard/loaded.ts";
import type { AddedName, InodeIntent, Intent, RemovedName } from "./intent.ts";
import { wasProtected, wasWrittenByOthers } from "./merge-attributes.ts";
import type { NodeView, StoredInode } from "./node-view.ts";

/** A path has 4,096 bytes, so at most half as many directories. */
const DEPTH_MAX = 2_048;
const WRITE_AND_SEARCH = 0o3;
const SEARCH = 0o1;

/** Where a directory entry is written. */
export interface Slot {
  readonly dir: FileRef;
  readonly key: Uint8Array;
  /** The checks that the slot is free. */
  readonly checks: readonly Check[];
}

/** An entry that still refers to the inode from which the batch removes it. */
interface Removal {
  readonly dir: number;
  readonly key: Uint8Array;
  readonly version: number;
}

export class NameMerge {
  /** Directories that the batch creates, and the existing ones that take their place. */
  readonly merged = new Map<number, number>();
  /** Inodes whose names stay as they are on the node. */
  readonly cancelled = new Set<number>();
  /** Inodes that another mount has deleted or protected. */
  readonly unavailable = new Set<number>();
  /** The slot of each added name. "done": the node already has this entry. null: the name is taken, or its directory is gone. */
  readonly slots = new Map<AddedName, Slot | "done" | null>();
  readonly removals = new Map<RemovedName, Removal>();
  /** Checks that keep a moved directory out of its own subtree. */
  readonly ancestorChecks: Check[] = [];
  readonly #intent: Intent;
  readonly #view: NodeView;
  readonly #mergedBefore: ReadonlyMap<number, number>;
  readonly #freed = new Set<string>();
  readonly #taken = new Set<string>();
  readonly #filled = new Set<number>();

  /** `mergedBefore`: the directories that earlier batches merged. */
  constructor(intent: Intent, view: NodeView, mergedBefore: ReadonlyMap<number, number>) {
    this.#intent = intent;
    this.#view = view;
    this.#mergedBefore = mergedBefore;
  }

  /** The directory that takes the entries of this one. */
  target(dir: number): number {
    return this.merged.get(dir) ?? this.#mergedBefore.get(dir) ?? dir;
  }

  /** Decides which name changes apply. `excluded`: inodes that must not be changed. */
  async decide(excluded: ReadonlySet<number>): Promise<void> {
    for (const number of excluded) this.cancelled.add(number);
    const inodes = [...this.#intent.inodes.values()];
    for (const inode of inodes) if (!inode.isCreated) await this.#findRemovals(inode);
    for (let count = -1; count !== this.cancelled.size;) {
      count = this.cancelled.size;
      for (const state of [this.merged, this.slots, this.#freed, this.#taken, this.#filled]) state.clear();
      this.ancestorChecks.length = 0;
      const active = inodes.filter(({ number }) => !this.cancelled.has(number));
      for (const inode of active) for (const { key } of this.removalsOf(inode)) this.#freed.add(byteText(key));
      for (const inode of active) for (const name of inode.added) await this.#place(name);
      for (const inode of active) if (!inode.isCreated && !(await this.#applies(inode))) this.cancelled.add(inode.number);
    }
  }

  removalsOf({ removed }: InodeIntent): Removal[] {
    return removed.flatMap((name) => this.removals.get(name) ?? []);
  }

  slotsOf({ added }: InodeIntent): [AddedName, Slot][] {
    return added.flatMap((name): [AddedName, Slot][] => {
      const slot = this.slots.get(name);
      return slot == null || slot === "done" ? [] : [[name, slot]];
    });
  }

  /** Whether this mount has created the directory, and it ends up below .kiseki/recovered. */
  isRecovered(dir: number): boolean {
    for (let at = dir, depth = 0; depth < DEPTH_MAX; depth++) {
      const inode = this.#intent.inodes.get(at);
      if (inode?.isCreated !== true || this.merged.has(at)) return this.#intent.recoveredDirectories.has(at);
      const [own] = this.slotsOf(inode);
      if (own === undefined) return true;
      at = own[1].dir.number;
    }
    return false;
  }

  async #findRemovals(inode: InodeIntent): Promise<void> {
    const stored = await this.#view.inode(inode.number);
    const base = inode.origin?.attributes ?? inode.attributes;
    const isUnlinked = stored?.attributes.nlink === 0 && (inode.changesNames || (base?.nlink ?? 0) > 0);
    if (stored === null || isUnlinked || wasProtected(inode, stored)) {
      this.unavailable.add(inode.number);
      this.cancelled.add(inode.number);
      return;
    }
    for (const name of inode.removed) {
      const dir = this.target(name.dir);
      // In a merged directory the name has another hash, which the inode records.
      const key = dir === name.dir ? name.key : dentryKey(dir, Buffer.from(stored.attributes.nameSum, "latin1"));
      const record = await this.#view.record(key);
      if (record?.link === inode.number) this.removals.set(name, { dir, key, version: record.version });
    }
  }

  async #place(name: AddedName): Promise<void> {
    if (!this.slots.has(name)) this.slots.set(name, await this.#findSlot(name));
  }

  async #findSlot(name: AddedName): Promise<Slot | "done" | null> {
    const parent = this.#intent.inodes.get(name.dir);
    if (parent?.isCreated === true && parent.attributes !== null) {
      if (this.cancelled.has(parent.number)) return null;
      for (const own of parent.added) await this.#place(own);
      if (!this.merged.has(parent.number)) {
        const key = dentryKey(name.dir, nameHash(this.#view.keys, name.dir, name.name));
        return { dir: { number: name.dir, fileId: parent.attributes.fileId }, key, checks: [] };
      }
    }
    const dir = await this.#view.inode(this.target(name.dir));
    if (dir === null || (dir.attributes.flags & InodeFlag.IMMUTABLE) !== 0) return null;
    const key = dentryKey(dir.number, nameHash(this.#view.keys, dir.number, name.name));
    const text = byteText(key);
    const record = await this.#view.record(key);
    if (record !== null && !this.#freed.has(text)) {
      if (record.link === name.number) return "done";
      await this.#mergeInto(name.number, record.link);
      return null;
    }
    if (this.#taken.has(text)) return null;
    this.#taken.add(text);
    this.#filled.add(dir.number);
    const isFree: Check = record === null ? { kind: "absent", key } : { kind: "version", key, version: record.version };
    return { dir, key, checks: [isFree, { kind: "present", key: inodeKey(dir.number) }] };
  }

  async #mergeInto(number: number, occupant: number): Promise<void> {
    const inode = this.#intent.inodes.get(number);
    if (inode?.isCreated !== true || inode.attributes === null || !isDirectory(inode.attributes)) return;
    const existing = await this.#view.inode(occupant);
    if (existing !== null && mayMerge(inode.attributes, existing.attributes)) this.merged.set(number, occupant);
  }

  async #applies(inode: InodeIntent): Promise<boolean> {
    const stored = await this.#view.inode(inode.number);
    if (stored === null) return false;
    if (inode.added.some((name) => this.slots.get(name) === null)) return false;
    const [slots, removals] = [this.slotsOf(inode), this.removalsOf(inode)];
    // Another mount has renamed it first.
    if (slots.length > 0 && removals.length < inode.removed.length) return false;
    if (inode.removed.some(({ replacement }) => this.cancelled.has(replacement))) return false;
    // Other mounts may have used it since, and their users cannot enter the recovered directory.
    if (slots.some(([, { dir }]) => this.isRecovered(dir.number)) && removals.some(({ dir }) => !this.isRecovered(dir))) return false;
    const isDeleted = removals.length > 0 && stored.attributes.nlink + slots.length <= removals.length;
    // The batch counts on another name, which an earlier batch may have failed to add.
    if (isDeleted && !inode.isDeleted && (inode.attributes?.nlink ?? 0) > 0) return false;
    if (!isDirectory(stored.attributes)) return !isDeleted || !wasWrittenByOthers(inode, stored);
    if (isDeleted) return await this.#endsEmpty(stored);
    const [moved] = slots;
    return moved === undefined || (await this.#isOutside(moved[1].dir.number, inode.number));
  }

  async #endsEmpty({ number }: StoredInode): Promise<boolean> {
    if (this.#filled.has(number)) return false;
    for await (const { key } of this.#view.scan(dentryPrefix(number))) if (!this.#freed.has(byteText(key))) return false;
    return true;
  }

  /** Whether `dir` lies outside the subtree of `moved` after the batch. */
  async #isOutside(dir: number, moved: number): Promise<boolean> {
    for (let at = dir, depth = 0; at !== moved && depth < DEPTH_MAX; depth++) {
      if (at === ROOT_INO) return true;
      const inode = this.#intent.inodes.get(at);
      const [own] = inode === undefined ? [] : this.slotsOf(inode);
      if (own !== undefined) {
        at = own[1].dir.number;
        continue;
      }
      // A new directory without a slot goes to the recovered directory.
      if (inode?.isCreated === true) return true;
      const stored = await this.#view.inode(at);
      if (stored === null) return false;
      this.ancestorChecks.push({ kind: "version", key: inodeKey(at), version: stored.version });
      at = stored.attributes.parent;
    }
    return false;
  }
}

/** A merge must neither let our user write into a directory that is closed to them, nor hand a private directory's files to another user. */
function mayMerge(ours: InodeAttributes, theirs: InodeAttributes): boolean {
  if (!isDirectory(theirs)) return false;
  if (ours.uid === theirs.uid) return true;
  const shift = ours.gid === theirs.gid ? 3 : 0;
  const granted = (attributes: InodeAttributes): number => narrowedMode(attributes.mode, aclSummaryOf(attributes)) >> shift;
  const mayWrite = ours.uid === 0 || (granted(theirs) & WRITE_AND_SEARCH) === WRITE_AND_SEARCH;
  return mayWrite && (theirs.uid === 0 || (granted(ours) & SEARCH) !== 0);
}
