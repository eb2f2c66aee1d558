/**
 * .kiseki/snapshots/NAME in a live mount. Nothing of it is stored or listed in a stored directory, so tree walks skip it, and a stored
 * entry of the same name takes precedence. It exists only while the namespace has snapshots.
 *
 * Each snapshot is a read-only volume whose index follows those of the namespaces. A mount never gives an index to a second snapshot,
 * because the kernel may still cache pages under it. Backup tools compare inode numbers, though. So the index derives from the name, and a
 * later snapshot of that name shows applications the numbers of the deleted one, while the kernel knows it by its own index.
 */
import { NAMESPACES_MAX } from "#common/protocol/limits.ts";
import type { SnapshotInfo } from "#common/protocol/messages.ts";
import { namespaceOf, parseSnapshotAddress, snapshotAddress } from "#common/protocol/model/snapshots.ts";
import { NAMESPACE_SPAN } from "../inodes/namespace.ts";
import { FsError, isStale } from "../posix/errno.ts";
import type { Attr, Name } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import { COOKIE_MIN, hashText } from "../shard/loaded.ts";
import { fillDots, type SyntheticDirectory, syntheticAttr } from "../synthetic-directory.ts";
import type { Volume } from "../volume.ts";

const OUTER_NAME = ".kiseki";
const INNER_NAME = "snapshots";
const PERMISSIONS = 0o555;

export const SNAPSHOT_INDEX_MIN = NAMESPACES_MAX + 1;
/** The last index whose inode numbers are safe integers. It numbers the two synthetic directories of each namespace. */
const SYNTHETIC_INDEX = 2 ** 53 / NAMESPACE_SPAN - 1;
export const SYNTHETIC_INO_MIN = SYNTHETIC_INDEX * NAMESPACE_SPAN;
const SNAPSHOT_INDEXES = SYNTHETIC_INDEX - SNAPSHOT_INDEX_MIN;
/** Snapshots whose metadata stays cached. Bounds the memory of a walk through all of them. */
const CACHED_SNAPSHOTS_MAX = 4;

/** A snapshot's address, and its index in the mount. */
export type IndexedSnapshot = readonly [index: number, address: string];

/** The index of a snapshot, and the other index whose inode numbers it shows. */
export type ShownIndex = readonly [index: number, shown: number];

export interface SnapshotSource {
  /**
   * Lists a namespace's snapshots. During an outage it falls back to `known`, or waits if that is null. With `name`, the result may omit
   * all other snapshots.
   */
  list(ns: string, known: readonly SnapshotInfo[] | null, name?: Name): Promise<readonly SnapshotInfo[]>;
  open(address: string, index: number, shown: number): Volume;
}

export class SnapshotDirectories {
  readonly #source: SnapshotSource;
  readonly #live: () => readonly Volume[];
  /** The volumes of snapshots, by index. */
  readonly #volumes = new Map<number, Volume>();
  /** See ShownIndex. */
  readonly #shown = new Map<number, number>();
  /** The index of the latest snapshot that shows each index: the reverse of `#shown`. */
  readonly #shownBy = new Map<number, number>();
  /** The last listing of each live volume. */
  readonly #listed = new Map<Volume, readonly SnapshotInfo[]>();
  /** The snapshots whose metadata is cached, the least recently used first. */
  #cached: Volume[] = [];

  constructor(source: SnapshotSource, live: () => readonly Volume[]) {
    this.#source = source;
    this.#live = live;
  }

  get volumes(): Volume[] {
    return [...this.#volumes.values()];
  }

  /** The snapshots' indexes, for the mount's next process. */
  describe(): { snapshots: IndexedSnapshot[]; shownIndexes: ShownIndex[] } {
    return { snapshots: Array.from(this.#volumes, ([index, { name }]) => [index, name]), shownIndexes: [...this.#shown] };
  }

  restore(snapshots: readonly IndexedSnapshot[], shownIndexes: readonly ShownIndex[]): void {
    const shown = new Map(shownIndexes);
    for (const [index, address] of snapshots.toSorted(([, a], [, b]) => idOf(a) - idOf(b)))
      this.#open(address, index, shown.get(index) ?? index);
  }

  #open(address: string, index: number, shown: number): void {
    this.#volumes.set(index, this.#source.open(address, index, shown));
    if (shown === index) return;
    this.#shown.set(index, shown);
    this.#shownBy.set(shown, index);
  }

  /** The number that applications see. */
  shownIno(ino: number): number {
    return withIndexFrom(this.#shown, ino);
  }

  /** The inode for which applications see this number. */
  inoOfShown(ino: number): number {
    return withIndexFrom(this.#shownBy, ino);
  }

  /** @throws FsError ESTALE */
  volume(ino: number): Volume {
    const volume = this.#volumes.get(Math.floor(ino / NAMESPACE_SPAN));
    if (volume === undefined) throw new FsError("ESTALE");
    if (this.#cached.at(-1) === volume) return volume;
    this.#cached = [...this.#cached.filter((other) => other !== volume), volume];
    for (const { namespace } of this.#cached.splice(0, this.#cached.length - CACHED_SNAPSHOTS_MAX)) {
      for (const inode of namespace.inodes) if (!inode.isPinned) namespace.drop(inode.number);
    }
    return volume;
  }

  /** Whether a name that is not stored may appear without a recall. */
  mayProvide(name: Name): boolean {
    return name === OUTER_NAME || name === INNER_NAME;
  }

  /** Looks up a name that is not stored in the directory with this number. */
  async lookupAbsent(live: Volume, parent: number, name: Name): Promise<Attr | null> {
    if (live.isSnapshot) return null;
    const isOuter = name === OUTER_NAME;
    if (isOuter ? parent !== live.namespace.topNumber : !(await isStoredOuter(live, parent))) return null;
    const hasSnapshots = (this.#listed.get(live)?.length ?? 0) > 0 || (await this.#list(live)).length > 0;
    return hasSnapshots ? await attrOf(live, isOuter ? outerIno(live) : innerIno(live)) : null;
  }

  /** The synthetic directory with this number, or null if there is none. */
  synthetic(ino: number): SyntheticDirectory | null {
    const live = this.#live().find((volume) => outerIno(volume) === ino || innerIno(volume) === ino);
    if (live === undefined) return null;
    return ino === outerIno(live) ? outerDirectory(live) : this.#innerDirectory(live);
  }

  /** The directory that lists a snapshot, if `number` is the snapshot's top directory; else null. */
  parentOfTop(snapshot: Volume, number: number): number | null {
    const live = this.#live().find(({ name }) => name === namespaceOf(snapshot.name));
    return live?.namespace.topNumber === number ? innerIno(live) : null;
  }

  /** Drops the names from the kernel, and with them the unused inodes that the volumes no longer cache. */
  async wipe(): Promise<void> {
    this.#listed.clear();
    await Promise.all(this.#live().map(({ namespace }) => namespace.kernel?.invalidateEntry(namespace.topIno, OUTER_NAME)));
    await Promise.all(this.volumes.map(({ namespace }) => namespace.leases.wipe()));
  }

  #innerDirectory(live: Volume): SyntheticDirectory {
    const ino = innerIno(live);
    return {
      parentIno: outerIno(live),
      attr: () => attrOf(live, ino),
      lookup: (name) => this.lookupSnapshot(live, name),
      readdir: async (offset, fill) => {
        if (!fillDots(ino, outerIno(live), offset, fill)) return;
        // Ids ascend, so they are stable offsets.
        const listed = (offset === 0 ? undefined : this.#listed.get(live)) ?? (await this.#list(live));
        for (const snapshot of listed) {
          const { id, name } = snapshot;
          if (COOKIE_MIN + id <= offset) continue;
          const top = this.#placeOf(live, snapshot, listed).shown * NAMESPACE_SPAN + live.namespace.topNumber;
          if (!fill(name, top, FileType.DIRECTORY, COOKIE_MIN + id, null)) return;
        }
      },
    };
  }

  /**
   * A listing that is current about this name. The node is asked for all snapshots unless the last listing has that snapshot. No
   * lease covers that listing, so it cannot show that a snapshot is absent, and serves in an outage only if it has the name.
   */
  async #listFor(live: Volume, name: Name): Promise<readonly SnapshotInfo[]> {
    const idIn = (snapshots: readonly SnapshotInfo[]): number | undefined => snapshots.find((snapshot) => snapshot.name === name)?.id;
    const last = this.#listed.get(live) ?? [];
    const id = idIn(last);
    return id !== undefined && idIn(await this.#source.list(live.name, last, name)) === id ? last : await this.#list(live);
  }

  async #list(live: Volume): Promise<readonly SnapshotInfo[]> {
    const snapshots = await this.#source.list(live.name, null);
    this.#listed.set(live, snapshots);
    return snapshots;
  }

  /** Asks the node every time: it does not notify mounts when a name passes to a new snapshot. */
  async lookupSnapshot(live: Volume, name: Name): Promise<Attr | null> {
    const listed = await this.#listFor(live, name);
    const found = listed.find((snapshot) => snapshot.name === name);
    if (found === undefined) return null;
    const { index, shown } = this.#placeOf(live, found, listed);
    if (index === SYNTHETIC_INDEX) throw new FsError("ENOSPC", `more than ${SNAPSHOT_INDEXES} snapshots used in one mount; mount again`);
    if (!this.#volumes.has(index)) this.#open(snapshotAddress(live.name, found.id), index, shown);
    try {
      return await this.volume(index * NAMESPACE_SPAN).namespace.get(live.namespace.topNumber);
    } catch (error) {
      // The snapshot was just deleted, or is older than the mounted subdirectory.
      if (isStale(error)) return null;
      throw error;
    }
  }

  /** The snapshot's index and the one that it shows, or those that it would get. Most mounts agree on `shown`. SYNTHETIC_INDEX: none is free. */
  #placeOf(live: Volume, { id, name }: SnapshotInfo, listed: readonly SnapshotInfo[]): { index: number; shown: number } {
    const address = snapshotAddress(live.name, id);
    for (const [index, volume] of this.#volumes) if (volume.name === address) return { index, shown: this.#shown.get(index) ?? index };
    // A listing that has this snapshot has every older one that still exists.
    const isDeleted = (other: string): boolean =>
      namespaceOf(other) === live.name && idOf(other) < id && !listed.some((snapshot) => snapshot.id === idOf(other));
    const shown = firstIndex(Bun.hash.xxHash32(`${live.name}@${name}`), (index) => {
      const volume = this.#volumes.get(this.#shownBy.get(index) ?? index);
      return volume === undefined || (!this.#shown.has(index) && isDeleted(volume.name));
    });
    return { index: this.#volumes.has(shown) ? firstIndex(id, (index) => !this.#volumes.has(index)) : shown, shown };
  }
}

/** Linear probing from a position that `seed` selects. SYNTHETIC_INDEX: no index is suitable. */
function firstIndex(seed: number, isSuitable: (index: number) => boolean): number {
  for (let probe = 0; probe < SNAPSHOT_INDEXES; probe++) {
    const index = SNAPSHOT_INDEX_MIN + ((seed + probe) % SNAPSHOT_INDEXES);
    if (isSuitable(index)) return index;
  }
  return SYNTHETIC_INDEX;
}

function withIndexFrom(indexes: ReadonlyMap<number, number>, ino: number): number {
  const index = indexes.size === 0 ? undefined : indexes.get(Math.floor(ino / NAMESPACE_SPAN));
  return index === undefined ? ino : index * NAMESPACE_SPAN + (ino % NAMESPACE_SPAN);
}

function idOf(address: string): number {
  return parseSnapshotAddress(address)?.id ?? 0;
}

function outerIno({ namespace }: Volume): number {
  return SYNTHETIC_INO_MIN + 2 * namespace.index;
}

function innerIno(live: Volume): number {
  return outerIno(live) + 1;
}

/** Needs no lookup in the top directory, which may not be staged with this one. */
async function isStoredOuter({ namespace }: Volume, number: number): Promise<boolean> {
  const { parent, nameSum } = (await namespace.get(number)).stored;
  return parent === namespace.topNumber && nameSum === hashText(namespace.shard.nameHash(parent, OUTER_NAME));
}

async function attrOf({ namespace }: Volume, ino: number): Promise<Attr> {
  const top = await namespace.get(namespace.topNumber);
  // A link count of 1 tells find(1) that the number of subdirectories is unknown.
  return syntheticAttr({ ino, permissions: PERMISSIONS, nlink: 1, owner: top, time: { sec: top.mtimeSec, nsec: top.mtimeNsec } });
}

function outerDirectory(live: Volume): SyntheticDirectory {
  const parentIno = live.namespace.topIno;
  return {
    parentIno,
    attr: () => attrOf(live, outerIno(live)),
    lookup: async (name) => (name === INNER_NAME ? await attrOf(live, innerIno(live)) : null),
    readdir: async (offset, fill) => {
      if (!fillDots(outerIno(live), parentIno, offset, fill) || offset >= COOKIE_MIN) return;
      fill(INNER_NAME, innerIno(live), FileType.DIRECTORY, COOKIE_MIN, null);
    },
  };
}
