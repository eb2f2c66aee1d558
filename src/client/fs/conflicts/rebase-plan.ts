/** One attempt to rebase a refused batch: builds the single delta that applies everything that does not conflict, and lists the rest. */

import { sumHashes } from "#client/crypto/file-id.ts";
import { nameHash } from "#client/crypto/name-hash.ts";
import { pushAll } from "#common/arrays.ts";
import { COMMIT_TARGET_BYTES, ROOT_INO } from "#common/protocol/limits.ts";
import type { Bump } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, inodePrefix } from "#common/protocol/model/record-keys.ts";
import { inodePut } from "../inodes/inode-change.ts";
import { dentryPut } from "../names/entries.ts";
import { now } from "../posix/clock.ts";
import type { Name } from "../posix/vfs.ts";
import { FileType, type InodeAttributes, isDirectory, NO_NAMES } from "../records/inode-record.ts";
import { type Change, emptyChange, type FullChange } from "../shard/change.ts";
import { BufferedChange, removedBy, weightOf } from "../shard/changes.ts";
import type { BatchChunks } from "./batch-chunks.ts";
import type { InodeIntent, Intent } from "./intent.ts";
import { mergeAppend } from "./merge-append.ts";
import { hasOurContent, mergeAttributes, wasWrittenByOthers } from "./merge-attributes.ts";
import { NameMerge, type Slot } from "./merge-names.ts";
import { mergeRelocated } from "./merge-relocated.ts";
import type { NodeView, StoredInode } from "./node-view.ts";
import { hashOf, type RecoveredTree } from "./recovered-tree.ts";

/** A path has 4,096 bytes, so at most half as many directories. */
const DEPTH_MAX = 2_048;

/** A change that the plan does not apply. */
export interface Conflict {
  readonly inode: InodeIntent;
  readonly path: Name;
  /** The inode's content on the node is not the batch's. */
  readonly dropsContent: boolean;
  /** The path to which the delta moves the inode itself, or null. */
  readonly movedTo: Name | null;
}

export interface PlanTools {
  readonly view: NodeView;
  readonly recovered: RecoveredTree;
  readonly chunks: BatchChunks;
  /** Inodes that the delta must not touch. */
  readonly excluded: Set<number>;
  readonly mergedBefore: ReadonlyMap<number, number>;
  /** Whether appends may be moved to the file's end. False if the batch may have been applied: an append must not land twice. */
  readonly mayAppend: boolean;
}

export class RebasePlan {
  readonly conflicts: Conflict[] = [];
  /** Inodes that the batch deletes and the delta keeps. */
  readonly surviving: number[] = [];
  /** Directories that the delta creates below .kiseki/recovered. */
  readonly recoveredDirectories: number[] = [];
  readonly #intent: Intent;
  readonly #tools: PlanTools;
  readonly #names: NameMerge;
  readonly #change = emptyChange();
  readonly #counts = new Map<number, { links: number; entries: number }>();
  /** Moved appends rewrite records of other mounts, which the batch's size limit did not count. */
  #spareBytes = COMMIT_TARGET_BYTES;

  constructor(intent: Intent, tools: PlanTools) {
    this.#intent = intent;
    this.#tools = tools;
    this.#names = new NameMerge(intent, tools.view, tools.mergedBefore);
  }

  get merged(): ReadonlyMap<number, number> {
    return this.#names.merged;
  }

  /** Builds the delta. Returns null if the node has already applied the batch, and forgot that with the session. */
  async build(): Promise<Change | null> {
    const { view } = this.#tools;
    const inodes = [...this.#intent.inodes.values()];
    await view.prefetch(
      inodes.flatMap(({ number, added, removed }) => [
        inodeKey(number),
        ...removed.map(({ key }) => key),
        ...added.map(({ dir, name }) => dentryKey(dir, nameHash(view.keys, dir, name))),
      ]),
    );
    for (const inode of inodes) {
      const stored = await view.inode(inode.number);
      if (stored === null) continue;
      const { fileId } = inode.attributes ?? inode.origin?.attributes ?? stored;
      // A node that has lost data may have given the number to another file.
      if (fileId !== stored.fileId) this.#tools.excluded.add(inode.number);
      else if (inode.isCreated || hasOurContent(inode, stored)) return null;
    }
    await this.#names.decide(this.#tools.excluded);
    for (const inode of inodes) {
      const stored = await view.inode(inode.number);
      if (inode.isCreated && inode.attributes !== null && !this.#tools.excluded.has(inode.number))
        await this.#create(inode, inode.attributes);
      else if (stored === null || this.#isUntouchable(inode, stored)) await this.#skip(inode, stored);
      else await this.#update(inode, stored);
    }
    pushAll(this.#change.checks, this.#names.ancestorChecks);
    pushAll(this.#change.deletes, this.#intent.orphanDeletes);
    this.#addBumps();
    // Removes the duplicates among checks and deletes.
    const delta = new BufferedChange();
    delta.add(this.#change, []);
    return delta.toChange();
  }

  #isUntouchable(inode: InodeIntent, stored: StoredInode): boolean {
    return this.#tools.excluded.has(inode.number) || this.#names.unavailable.has(stored.number);
  }

  async #skip(inode: InodeIntent, stored: StoredInode | null): Promise<void> {
    const exists = stored !== null && stored.attributes.nlink > 0;
    if (exists && inode.removed.length > 0) this.surviving.push(inode.number);
    const wasDeletedHere = inode.isDeleted || inode.attributes?.nlink === 0;
    // A change of attributes means nothing once another mount has deleted the file.
    const matters = exists || (!wasDeletedHere && (inode.changesContent || inode.added.length > 0));
    if (matters) await this.#conflict(inode, inode.changesContent || inode.isCreated);
  }

  async #create(inode: InodeIntent, ours: InodeAttributes): Promise<void> {
    if (this.merged.has(inode.number)) return;
    if (isDirectory(ours) && this.#names.isRecovered(inode.number)) this.recoveredDirectories.push(inode.number);
    const attributes = { ...ours, nlink: 0, nameSum: NO_NAMES };
    const slots = this.#names.slotsOf(inode);
    for (const [{ name }, slot] of slots) this.#addName(inode, attributes, name, slot);
    if (slots.length === 0 && inode.added.length > 0) {
      const slot = await this.#tools.recovered.slotFor(ours, await this.#pathOf(inode.number));
      this.#addName(inode, attributes, slot.name, slot);
      await this.#conflict(inode, false, slot.path);
    } else if (slots.length < inode.added.length) await this.#conflict(inode, false);
    this.#change.checks.push({ kind: "absent", key: inodeKey(inode.number) });
    pushAll(this.#change.puts, [...inode.regions.puts, ...inode.xattrs.puts, inodePut(inode.number, attributes)]);
    if (inode.orphanPut !== null) this.#change.puts.push(inode.orphanPut);
  }

  async #update(inode: InodeIntent, stored: StoredInode): Promise<void> {
    const { number } = inode;
    const isCancelled = this.#names.cancelled.has(number);
    const takesContent = inode.changesContent && !wasWrittenByOthers(inode, stored);
    const { attributes, takesXattrs, hasConflict } = mergeAttributes(inode, stored, takesContent);
    if (!isCancelled) this.#applyNames(inode, attributes);
    this.#change.checks.push({ kind: "version", key: inodeKey(number), version: stored.version });
    const losesLastName = attributes.nlink === 0 && stored.attributes.nlink > 0;
    if (attributes.nlink === 0 && (inode.isDeleted || (losesLastName && inode.orphanPut === null))) {
      this.#change.deletePrefixes.push(inodePrefix(number));
      return;
    }
    if (attributes.nlink > 0 && (inode.isDeleted || inode.attributes?.nlink === 0)) this.surviving.push(number);
    if (losesLastName && inode.orphanPut !== null) this.#change.puts.push(inode.orphanPut);
    if (takesXattrs) this.#addRecords(inode.xattrs);
    if (takesContent) this.#addRecords(await this.#regionsOf(inode, stored));
    const dropsContent = inode.changesContent && !takesContent && !(await this.#append(inode, stored, attributes));
    this.#change.puts.push(inodePut(number, attributes));
    if (dropsContent || hasConflict || (isCancelled && inode.changesNames)) await this.#conflict(inode, dropsContent);
  }

  /** The batch's region records, for a file that no other mount has written. */
  async #regionsOf({ regions, origin }: InodeIntent, stored: StoredInode): Promise<FullChange> {
    if (origin?.attributes.generation === stored.attributes.generation) return regions;
    return { ...regions, puts: await Array.fromAsync(regions.puts, (put) => mergeRelocated(put, stored, this.#tools.view)) };
  }

  async #append(inode: InodeIntent, stored: StoredInode, attributes: InodeAttributes): Promise<boolean> {
    const { view, chunks, mayAppend } = this.#tools;
    const append = mayAppend ? await mergeAppend(inode, stored, view, chunks) : null;
    if (append === null) return false;
    const { bytes } = weightOf({ checks: [], puts: append.puts });
    if (bytes > this.#spareBytes) return false;
    this.#spareBytes -= bytes;
    pushAll(this.#change.puts, append.puts);
    Object.assign(attributes, append.attributes);
    return true;
  }

  #addRecords({ puts, deletes, deletePrefixes }: FullChange): void {
    pushAll(this.#change.puts, puts);
    pushAll(this.#change.deletes, deletes);
    pushAll(this.#change.deletePrefixes, deletePrefixes);
  }

  #applyNames(inode: InodeIntent, attributes: InodeAttributes): void {
    for (const { dir, key, version } of this.#names.removalsOf(inode)) {
      this.#change.checks.push({ kind: "version", key, version });
      this.#change.deletes.push(key);
      this.#countName(attributes, dir, key, -1);
    }
    for (const [{ name }, slot] of this.#names.slotsOf(inode)) this.#addName(inode, attributes, name, slot);
  }

  #addName({ number }: InodeIntent, attributes: InodeAttributes, name: Name, { dir, key, checks }: Slot): void {
    pushAll(this.#change.checks, checks);
    this.#change.puts.push(dentryPut(dir, key, name, { number, fileId: attributes.fileId, type: attributes.mode & FileType.MASK }));
    this.#countName(attributes, dir.number, key, 1);
    if (isDirectory(attributes)) attributes.parent = dir.number;
  }

  #countName(attributes: InodeAttributes, dir: number, key: Uint8Array, step: 1 | -1): void {
    attributes.nlink += step;
    attributes.nameSum = sumHashes(attributes.nameSum, hashOf({ key }));
    const { links, entries } = this.#counts.get(dir) ?? { links: 0, entries: 0 };
    this.#counts.set(dir, { links: links + (isDirectory(attributes) ? step : 0), entries: entries + step });
  }

  /** Keeps the number of the batch's bumps, because a directory's `mtimeBumps` refers to it. The first of each directory carries the sums. */
  #addBumps(): void {
    const deleted = new Set(removedBy(this.#change));
    const add = (bump: Omit<Bump, "links" | "entries">): void => {
      if (!deleted.has(bump.ino)) this.#change.bumps.push({ ...bump, links: 0, entries: 0, ...this.#counts.get(bump.ino) });
      this.#counts.delete(bump.ino);
    };
    const changed = new Set(this.#counts.keys());
    for (const bump of this.#intent.bumps) {
      const ino = this.#names.target(bump.ino);
      const isCreated = this.#intent.inodes.get(ino)?.isCreated === true && !this.#tools.excluded.has(ino);
      if (changed.has(ino) || isCreated) add({ ...bump, ino });
    }
    const { sec, nsec } = now();
    for (const ino of [...this.#counts.keys()]) add({ ino, mtimeSec: sec, mtimeNsec: nsec });
  }

  async #conflict(inode: InodeIntent, dropsContent: boolean, movedTo: Name | null = null): Promise<void> {
    this.conflicts.push({ inode, path: await this.#pathOf(inode.number), dropsContent, movedTo });
  }

  /** The path that the inode has in the mount's view. "inode-N" stands for a part that neither the mount nor the node knows. */
  async #pathOf(number: number): Promise<Name> {
    const names: Name[] = [];
    for (let at = number; at !== ROOT_INO && names.length < DEPTH_MAX;) {
      const [added] = this.#intent.inodes.get(at)?.added ?? [];
      const origin = this.#intent.origins.get(at);
      if (added !== undefined) {
        names.push(added.name);
        at = added.dir;
      } else if (origin !== undefined && origin.anchor !== at) {
        names.push(origin.path);
        at = origin.anchor;
      } else {
        const stored = await this.#tools.view.inode(this.#names.target(at));
        const name = stored !== null && isDirectory(stored.attributes) ? await this.#tools.view.nameOf(stored) : null;
        names.push(name ?? `inode-${at}`);
        at = name === null || stored === null ? ROOT_INO : stored.attributes.parent;
      }
    }
    return names.reverse().join("/");
  }
}
