/** Routes a mount's inode numbers to volumes. An inode number is a volume's index times NAMESPACE_SPAN, plus a number within the volume. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { Inode } from "./inodes/inode.ts";
import { NAMESPACE_SPAN } from "./inodes/namespace.ts";
import type { MountRoot } from "./mount-root.ts";
import { FsError } from "./posix/errno.ts";
import type { Attr } from "./posix/vfs.ts";
import { SNAPSHOT_INDEX_MIN, SnapshotDirectories, type SnapshotSource, SYNTHETIC_INO_MIN } from "./snapshots/snapshot-directories.ts";
import type { SyntheticDirectory } from "./synthetic-directory.ts";
import type { Volume } from "./volume.ts";

const SNAPSHOT_INO_MIN = SNAPSHOT_INDEX_MIN * NAMESPACE_SPAN;

/** The inode's number within its volume. */
export function numberOf(ino: number): number {
  return ino % NAMESPACE_SPAN;
}

/** Keeps a mount from acknowledging changes that it soon cannot send. */
export interface WriteGate {
  /** The error of every new change; null: changes are accepted. */
  readonly refusal: FsError | null;
  /** close(2) returns only when the node has the file. */
  readonly closeWaitsForNode: boolean;
}

export class VolumeTable {
  gate: WriteGate = { refusal: null, closeWaitsForNode: false };
  /** The root that lists namespaces. null: the mount has one volume, whose root is the mount's root. */
  readonly root: MountRoot | null;
  /** The directories of .kiseki/snapshots, or null if the mount has none. */
  readonly snapshots: SnapshotDirectories | null;
  readonly #volumes: readonly Volume[];

  constructor(volumes: readonly Volume[], root: MountRoot | null, snapshots: SnapshotSource | null) {
    this.#volumes = volumes;
    this.root = root;
    this.snapshots = snapshots && new SnapshotDirectories(snapshots, () => this.mounted);
  }

  /** The mounted volumes that were opened so far. */
  get mounted(): readonly Volume[] {
    return this.root?.volumes ?? this.#volumes;
  }

  /** The mounted volumes that were opened so far, and those under .kiseki/snapshots. */
  get all(): readonly Volume[] {
    return [...this.mounted, ...(this.snapshots?.volumes ?? [])];
  }

  /** The mount's namespaces, in index order. */
  get namespaces(): readonly string[] {
    return this.root?.order ?? this.#volumes.map(({ name }) => name);
  }

  isSynthetic(ino: number): boolean {
    return ino === ROOT_INO ? this.root !== null : ino >= SYNTHETIC_INO_MIN;
  }

  /** @throws FsError ESTALE unless the inode is synthetic */
  synthetic(ino: number): SyntheticDirectory {
    const directory = ino === ROOT_INO ? this.root : (this.snapshots?.synthetic(ino) ?? null);
    if (directory === null) throw new FsError("ESTALE");
    return directory;
  }

  /** @throws FsError ESTALE */
  of(ino: number): Volume {
    if (ino >= SNAPSHOT_INO_MIN && this.snapshots !== null) return this.snapshots.volume(ino);
    if (this.root !== null) return this.root.volume(ino);
    const [volume] = this.#volumes;
    if (volume === undefined || ino >= NAMESPACE_SPAN) throw new FsError("ESTALE");
    return volume;
  }

  /** The volume of an inode that must be a stored one. @throws FsError EPERM for the synthetic root, EROFS for .kiseki/snapshots */
  stored(ino: number): Volume {
    if (this.isSynthetic(ino)) throw new FsError(ino === ROOT_INO ? "EPERM" : "EROFS");
    return this.of(ino);
  }

  /** The volume of an inode that is to be changed. @throws FsError as stored(); EROFS for a snapshot or a read-only grant; the gate's refusal */
  writable(ino: number): Volume {
    const volume = this.stored(ino);
    if (volume.isReadOnly) throw new FsError("EROFS");
    this.requireOpenGate();
    return volume;
  }

  /** @throws FsError */
  requireOpenGate(): void {
    const { refusal } = this.gate;
    if (refusal !== null) throw refusal;
  }

  /** The attributes that applications see. */
  readonly shown = <T extends Attr | null>(attr: T): MaybePromise<T | Attr> => {
    if (!(attr instanceof Inode)) return attr;
    return attr.isDirectory ? this.of(attr.ino).reserved.shown(attr) : (attr.knownInKernel?.shown ?? attr);
  };

  /** The cached inode, however old. Those of snapshots do not count, because they never change. */
  cached(ino: number): Inode | undefined {
    return ino >= SNAPSHOT_INO_MIN || this.isSynthetic(ino) ? undefined : this.of(ino).namespace.peek(numberOf(ino));
  }

  /** @throws FsError as stored() */
  inode(ino: number): MaybePromise<Inode> {
    return this.stored(ino).namespace.get(numberOf(ino));
  }

  /** @throws FsError as stored() */
  directory(ino: number): MaybePromise<Inode> {
    return this.stored(ino).namespace.getDirectory(numberOf(ino));
  }
}
