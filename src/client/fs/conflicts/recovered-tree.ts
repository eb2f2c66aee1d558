/**
 * The place for content that a refused batch cannot apply: /.kiseki/recovered/UID/TIME/ORIGINAL-PATH.
 *
 * The directory of a user has mode 0700, because the original path may have led through private directories.
 */
import { newFileId } from "#client/crypto/file-id.ts";
import { nameHash } from "#client/crypto/name-hash.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { dentryKey, inodeKey, NAME_HASH_BYTES, regionOfKey, regionPrefix } from "#common/protocol/model/record-keys.ts";
import { inodePut } from "../inodes/inode-change.ts";
import { newRoot } from "../inodes/open-namespace.ts";
import { RECOVERED_PATH } from "../journal/losses.ts";
import { dentryPut } from "../names/entries.ts";
import { now } from "../posix/clock.ts";
import { FsError } from "../posix/errno.ts";
import type { Name } from "../posix/vfs.ts";
import { decodeRegion, type StoredMap } from "../records/composition.ts";
import { FileType, type InodeAttributes, isDirectory, NO_REGIONS, regionFits, withGenerations } from "../records/inode-record.ts";
import type { Change, ChangeResult } from "../shard/change.ts";
import type { FileRef } from "../shard/loaded.ts";
import { regionPut } from "../write/flush.ts";
import type { BatchChunks } from "./batch-chunks.ts";
import type { InodeIntent } from "./intent.ts";
import type { Slot } from "./merge-names.ts";
import type { NodeView, StoredInode } from "./node-view.ts";

const SHARED_MODE = 0o755;
const PRIVATE_MODE = 0o700;
const SEARCH_BY_ALL = 0o011;
const NAME_MAX_BYTES = 255;
/** Names that are tried for one entry; each failure means that another entry has the name. */
const NAME_TRIES_MAX = 1_024;

interface Owner {
  readonly uid: number;
  readonly gid: number;
}

interface Directory extends FileRef {
  /** The directory's path, relative to the namespace's root, with a trailing slash. */
  readonly path: Name;
}

export interface RecoveredSlot extends Slot {
  readonly name: Name;
  readonly path: Name;
}

export interface RecoveredTreeTools {
  readonly newView: () => NodeView;
  readonly commit: (change: Change) => Promise<ChangeResult>;
  readonly nextNumber: () => Promise<number>;
  readonly chunks: BatchChunks;
}

/** The tree of recovered files. There is one for each attempt to rebase a batch. */
export class RecoveredTree {
  readonly #tools: RecoveredTreeTools;
  /** The name of the batch's directory. It is unique, so that the entries below it belong to this batch alone. */
  readonly #event: Name;
  readonly #directories = new Map<string, Directory>();
  readonly #taken = new Set<string>();

  constructor(tools: RecoveredTreeTools, event: Name) {
    this.#tools = tools;
    this.#event = event;
  }

  /** A name for the directory of one refused batch: the time in UTC, and a random suffix. */
  static eventName(): Name {
    const time = new Date().toISOString().slice(0, 19).replaceAll(/[-:]/g, "");
    return `${time}Z-${crypto.getRandomValues(new Uint8Array(3)).toHex()}`;
  }

  /** Creates the directories of the original path, and reserves its last name. */
  async slotFor(owner: Owner, originalPath: Name, suffix = ""): Promise<RecoveredSlot> {
    const names = originalPath.split("/");
    const last = names.pop() ?? "";
    const view = this.#tools.newView();
    const root = await view.inode(ROOT_INO);
    if (root === null) throw new FsError("EIO", "the root directory is corrupt");
    let dir: Directory = { ...root, path: "" };
    for (const name of RECOVERED_PATH.split("/")) dir = await this.#directory(dir, name, root.attributes, SHARED_MODE);
    for (const name of [String(owner.uid), this.#event, ...names]) dir = await this.#directory(dir, name, owner, PRIVATE_MODE);
    for (const name of candidates(last, suffix)) {
      const key = dentryKey(dir.number, nameHash(view.keys, dir.number, name));
      if (this.#taken.has(byteText(key)) || (await view.record(key)) !== null) continue;
      this.#taken.add(byteText(key));
      const checks: Slot["checks"] = [
        { kind: "absent", key },
        { kind: "present", key: inodeKey(dir.number) },
      ];
      return { dir, key, checks, name, path: dir.path + name };
    }
    throw noName(dir);
  }

  /** Saves the batch's version of a file as a new inode. Its name ends in ".partial" if some bytes no longer exist; they read as zeros. */
  async saveCopy(inode: InodeIntent, ours: InodeAttributes, originalPath: Name): Promise<{ path: Name; number: number }> {
    const maps = await this.#regionsOf(inode, ours);
    let allocated = 0;
    for (const map of maps.values()) {
      await this.#tools.chunks.restore(map);
      allocated += map.coveredBytes;
    }
    const slot = await this.slotFor(ours, originalPath, allocated < ours.allocated ? ".partial" : "");
    const file = { number: await this.#tools.nextNumber(), fileId: newFileId() };
    let attributes = { ...ours, ...file, allocated: 0, generation: 0, regionGenerations: NO_REGIONS, xattrSum: "", flags: 0 };
    attributes = { ...attributes, nlink: 1, nameSum: hashOf(slot) };
    let result = await this.#tools.commit(creation(slot, slot.name, file.number, attributes));
    for (const [region, map] of maps) {
      if (!result.ok) break;
      const generation = attributes.generation + 1;
      const regionGenerations = withGenerations(attributes.regionGenerations, [region], generation);
      attributes = { ...attributes, generation, regionGenerations, allocated: attributes.allocated + map.coveredBytes };
      result = await this.#tools.commit({
        checks: [{ kind: "version", key: inodeKey(file.number), version: result.seq }],
        puts: [regionPut(file, region, map, generation), inodePut(file.number, attributes)],
      });
    }
    if (!result.ok) throw new RecoveredTreeChanged();
    return { path: slot.path, number: file.number };
  }

  /** The regions that the batch writes, and the others as far as the node still has them unchanged. */
  async #regionsOf({ number, regions, origin, isCreated }: InodeIntent, ours: InodeAttributes): Promise<Map<number, StoredMap>> {
    const view = this.#tools.newView();
    const maps = new Map(regions.puts.map(({ key, plaintext }) => [regionOfKey(key), decodeRegion(plaintext, view.keys.namespace).map]));
    if (isCreated || regions.deletePrefixes.length > 0) return maps;
    const deleted = new Set(regions.deletes.map(regionOfKey));
    const base = { ...ours, generation: origin?.attributes.generation ?? 0 };
    for await (const { key, record } of view.scan(regionPrefix(number))) {
      const region = regionOfKey(key);
      if (maps.has(region) || deleted.has(region)) continue;
      const stored = view.openRegion({ number, fileId: ours.fileId }, key, record);
      if (stored !== null && regionFits(base, region, stored.generation)) maps.set(region, stored.map);
    }
    return maps;
  }

  /** Finds or creates a directory. A file in its place, or a private directory of another user, is avoided. */
  async #directory(parent: Directory, wanted: Name, owner: Owner, mode: number): Promise<Directory> {
    const known = this.#directories.get(parent.path + wanted);
    if (known !== undefined) return known;
    for (const name of candidates(wanted)) {
      const found = await this.#findOrCreate(parent, name, owner, mode);
      if (found === null || !isDirectory(found.attributes)) continue;
      if (mode === PRIVATE_MODE && found.attributes.uid !== owner.uid) continue;
      if (mode === SHARED_MODE) await this.#makeSearchable(found);
      const directory = { number: found.number, fileId: found.fileId, path: `${parent.path}${name}/` };
      this.#directories.set(parent.path + wanted, directory);
      return directory;
    }
    throw noName(parent);
  }

  async #findOrCreate(dir: Directory, name: Name, { uid, gid }: Owner, mode: number): Promise<StoredInode | null> {
    const view = this.#tools.newView();
    const key = dentryKey(dir.number, nameHash(view.keys, dir.number, name));
    if (this.#taken.has(byteText(key))) return null;
    const record = await view.record(key);
    if (record !== null) return await view.inode(record.link);
    const slot: Slot = {
      dir,
      key,
      checks: [
        { kind: "absent", key },
        { kind: "present", key: inodeKey(dir.number) },
      ],
    };
    const [number, fileId] = [await this.#tools.nextNumber(), newFileId()];
    const attributes = { ...newRoot(fileId, { uid, gid }), mode: FileType.DIRECTORY | mode, parent: dir.number, nameSum: hashOf(slot) };
    const result = await this.#tools.commit(creation(slot, name, number, attributes));
    if (!result.ok) throw new RecoveredTreeChanged();
    return { number, fileId, version: result.seq, attributes };
  }

  /** The trash of earlier releases creates .kiseki with mode 0700. */
  async #makeSearchable({ number, version, attributes }: StoredInode): Promise<void> {
    if ((attributes.mode & SEARCH_BY_ALL) === SEARCH_BY_ALL) return;
    const result = await this.#tools.commit({
      checks: [{ kind: "version", key: inodeKey(number), version }],
      puts: [inodePut(number, { ...attributes, mode: attributes.mode | SEARCH_BY_ALL })],
    });
    if (!result.ok) throw new RecoveredTreeChanged();
  }
}

/** Another mount changed the recovered directory concurrently. The rebase starts again. */
export class RecoveredTreeChanged extends Error {}

/** The name hash in a dentry key, in the form of InodeAttributes.nameSum. */
export function hashOf({ key }: { readonly key: Uint8Array }): string {
  return byteText(key, key.length - NAME_HASH_BYTES);
}

function creation({ dir, key, checks }: Slot, name: Name, number: number, attributes: InodeAttributes): Change {
  const { sec, nsec } = now();
  const file = { number, fileId: attributes.fileId, type: attributes.mode & FileType.MASK };
  return {
    checks: [...checks],
    puts: [dentryPut(dir, key, name, file), inodePut(number, attributes)],
    bumps: [{ ino: dir.number, links: isDirectory(attributes) ? 1 : 0, entries: 1, mtimeSec: sec, mtimeNsec: nsec }],
  };
}

/** NAME, NAME~1, NAME~2, ... */
function* candidates(name: Name, suffix = ""): Generator<Name> {
  for (let count = 0; count < NAME_TRIES_MAX; count++) {
    const end = count === 0 ? suffix : `~${count}${suffix}`;
    yield name.slice(0, NAME_MAX_BYTES - end.length) + end;
  }
}

function noName({ path }: Directory): FsError {
  return new FsError("EEXIST", `/${path}: no free name for recovered content`);
}
