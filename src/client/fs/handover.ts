/**
 * Hands a mount's open files, and the state that exists only in this process, to the next process. Everything else is on the node by then,
 * and the new process fetches it under its own session.
 */
import { forEachConcurrently } from "#common/async/concurrently.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { Counters } from "#common/protocol/messages.ts";
import type { Inode } from "./inodes/inode.ts";
import type { NamespaceCache } from "./inodes/namespace.ts";
import type { HandedLosses, Losses } from "./journal/losses.ts";
import { describeHandle, type OpenHandle, type OpenHandles } from "./open-handles.ts";
import type { NotedHandle } from "./posix/crash-notes.ts";
import { FsError } from "./posix/errno.ts";
import { FILE_MAX_BYTES, toOffset } from "./posix/offsets.ts";
import { type HandleId, OpenFlag } from "./posix/vfs.ts";
import { decodeInode, encodeInode, FileType } from "./records/inode-record.ts";
import { CorruptionError } from "./shard/corruption.ts";
import type { IndexedSnapshot, ShownIndex } from "./snapshots/snapshot-directories.ts";
import type { Volume } from "./volume.ts";
import { numberOf, type VolumeTable } from "./volume-table.ts";

/** Limit on removed directories and special files. Only the kernel knows whether one is still open or a working directory. */
const REMOVED_MAX = 4_096;
/** Inodes fetched concurrently. */
const FETCH_CONCURRENCY = 64;

/** A deleted inode that the node no longer stores. Like all handover types, it is plain data. */
export interface HandedRecord {
  readonly version: number;
  readonly fileId: string;
  /** The attributes as stored (records/inode-record.ts), in base64. */
  readonly attributes: string;
  readonly counters: Counters | null;
}

export interface HandedInode {
  readonly ino: number;
  /** Inode documents these three fields. */
  readonly kernelGeneration: number;
  readonly isWriteLost: boolean;
  /** Whether the inode is deleted. null: derive it from the link count. */
  readonly isOrphan: boolean | null;
  /** The bounds on the kernel's size of the file, in decimal. Absent after a crash. */
  readonly kernelSize?: { readonly atLeast: string; readonly atMost: string } | undefined;
  /** Ranges reserved by fallocate(2). */
  readonly reserved: readonly (readonly [start: number, end: number])[];
  /** The record of a removed inode, or null if the node has it. */
  readonly record: HandedRecord | null;
}

export interface HandedFiles {
  readonly inodes: readonly HandedInode[];
  readonly handles: readonly NotedHandle[];
  readonly nextHandle: HandleId;
  /** The volumes under .kiseki/snapshots. */
  readonly snapshots?: readonly IndexedSnapshot[] | undefined;
  /** The indexes whose inode numbers the snapshots show. */
  readonly shownIndexes?: readonly ShownIndex[] | undefined;
  /** See Vfs. */
  readonly rootIno?: number | undefined;
  /** The mount's record of lost changes. Absent after a crash. */
  readonly losses?: HandedLosses | undefined;
}

export class FileHandover {
  readonly #volumes: VolumeTable;
  readonly #handles: OpenHandles;
  readonly #losses: Losses;
  /** The files whose writes journal replay has lost, or null if the previous process did not crash. */
  #lostFiles: ReadonlySet<number> | null = null;

  constructor(volumes: VolumeTable, handles: OpenHandles, losses: Losses) {
    this.#volumes = volumes;
    this.#handles = handles;
    this.#losses = losses;
  }

  /** Some open files cannot be handed over: see isMemoryOnly. */
  get hasMemoryOnlyFiles(): boolean {
    return this.#volumes.all.some(({ namespace }) => [...namespace.inodes].some(isMemoryOnly));
  }

  /** The state for the next process. No request may be in progress, and everything must have been synced. */
  describe(): HandedFiles {
    return {
      ...describeOpenFiles(this.#volumes.all, this.#handles),
      losses: this.#losses.describe(),
      ...this.#volumes.snapshots?.describe(),
    };
  }

  /** Names the files whose acknowledged writes journal replay has lost. restore() fences their descriptors. */
  setLostFiles(inos: ReadonlySet<number>): void {
    this.#lostFiles = inos;
  }

  /** Reopens the files of the previous process. @throws FsError if the node is unreachable */
  async restore(handed: HandedFiles, namespaces: readonly string[]): Promise<void> {
    await this.#volumes.root?.openInOrder(namespaces);
    this.#volumes.snapshots?.restore(handed.snapshots ?? [], handed.shownIndexes ?? []);
    if (handed.losses !== undefined) this.#losses.add(handed.losses);
    await reopenHandles(handed, this.#handles, this.#volumes, this.#lostFiles !== null);
    await this.#volumes.all[0]?.namespace.holds?.start();
    for (const ino of this.#lostFiles ?? []) {
      const inode = this.#volumes.of(ino).namespace.peek(numberOf(ino));
      if (inode !== undefined) inode.fenceIfOpen();
    }
  }

  /** Moves deleted open files from the previous process's session to this one. */
  async adoptOrphans(sessionId: Uint8Array): Promise<void> {
    const orphans = this.#volumes.all.flatMap(({ namespace, tree }) =>
      [...namespace.inodes].filter((inode) => inode.isOrphan && !inode.isGone && inode.isRegular).map((inode) => ({ tree, inode })),
    );
    await Promise.all(orphans.map(({ tree, inode }) => tree.adoptOrphan(inode, sessionId)));
  }
}

/** Tells the namespace which of its files may have mapped pages from the previous process. A kernel must be attached later. @throws FsError */
export function inheritPages(namespace: NamespaceCache, handles: readonly NotedHandle[]): MaybePromise<void> {
  const own = handles.filter(({ ino, isWritable }) => isWritable && namespace.mountIno(namespace.numberOf(ino)) === ino);
  return namespace.order.inherit(own.map(({ ino }) => namespace.numberOf(ino)));
}

/** The file was opened just after its deletion and exists only in this process's memory, so it cannot be handed over. */
function isMemoryOnly(inode: Inode): boolean {
  return inode.isGone && inode.isRegular && inode.openCount > 0;
}

function isRemovedButKnown(inode: Inode): boolean {
  return inode.isOrphan && !inode.isRegular && inode.type !== FileType.SYMLINK;
}

function describeOpenFiles(volumes: readonly Volume[], handles: OpenHandles): HandedFiles {
  const inodes: HandedInode[] = [];
  let removed = 0;
  for (const volume of volumes) {
    for (const inode of volume.namespace.inodes) {
      const isRemoved = isRemovedButKnown(inode);
      if (inode.openCount === 0 && !(isRemoved && removed++ < REMOVED_MAX)) continue;
      const { ino, isWriteLost, isOrphan } = inode;
      const kernelGeneration = inode.inKernel.pages.generation;
      const { atLeastForWriters = inode.size, atMost = inode.size } = inode.inKernel.attributes.bounds ?? {};
      const kernelSize = { atLeast: String(atLeastForWriters), atMost: String(atMost) };
      const record = isRemoved ? recordOf(inode) : null;
      inodes.push({ ino, kernelGeneration, kernelSize, isWriteLost, isOrphan, reserved: inode.reserved?.ranges ?? [], record });
    }
  }
  return { inodes, handles: [...handles.all].map(([id, handle]) => describeHandle(id, handle)), nextHandle: handles.next };
}

function recordOf({ version, fileId, stored, counters }: Inode): HandedRecord {
  return { version, fileId, attributes: Buffer.from(encodeInode(stored)).toString("base64"), counters };
}

/**
 * Reopens the handles under their old ids. A handle whose inode no longer exists fails on use.
 * @throws FsError if the node is unreachable
 */
async function reopenHandles(handed: HandedFiles, handles: OpenHandles, volumes: VolumeTable, hasCrashed: boolean): Promise<void> {
  const open: [HandleId, OpenHandle][] = [];
  const byInode = new Map<number, NotedHandle[]>();
  for (const handle of handed.handles) {
    if (handle.kind === "root") open.push([handle.id, { kind: "root" }]);
    else if (handle.ino === 0) open.push([handle.id, { kind: "lost", ino: 0, error: new FsError("ESTALE") }]);
    else byInode.set(handle.ino, [...(byInode.get(handle.ino) ?? []), handle]);
  }
  await forEachConcurrently(handed.inodes.toReversed(), FETCH_CONCURRENCY, async (known) => {
    const volume = volumes.of(known.ino);
    const inode = await find(volume, known);
    for (const handle of byInode.get(known.ino) ?? []) open.push([handle.id, reopen(volume, inode, handle)]);
    if (inode instanceof FsError) return;
    if (known.isWriteLost) inode.fenceWrites();
    else inode.liftFence();
    // Unlike a handover, a crash syncs nothing: the file's last change may be this mount's, and the node may still lose it.
    if (hasCrashed && byInode.get(known.ino)?.some(({ isWritable }) => isWritable)) inode.setCommittedSeq(inode.version);
    await volume.writes.reserveAgain(inode, known.reserved);
  });
  handles.restore(open, handed.nextHandle);
}

function reopen(volume: Volume, inode: Inode | FsError, { ino, kind, isWritable, isDirect }: NotedHandle): OpenHandle {
  if (inode instanceof FsError) return { kind: "lost", ino, error: inode };
  if (kind === "folder") return volume.openDirectory(inode);
  inode.inKernel.pages.noteRead();
  if (isWritable) {
    inode.inKernel.openers.noteCachedWriter();
    inode.inKernel.attributes.bounds?.noteCachedTo(inode.size);
  }
  // The access mode is not kept, so any writable descriptor may have a mapping.
  return volume.openHandle(inode, (isWritable ? OpenFlag.O_RDWR : OpenFlag.O_RDONLY) | (isDirect ? OpenFlag.O_DIRECT : 0));
}

function restoreKernelSize({ inKernel: { attributes, pages }, size }: Inode, handed: HandedInode["kernelSize"]): void {
  // The previous process may not have told the kernel of another mount's truncate yet.
  if (handed === undefined) attributes.markSizeUnknown(pages.areCurrent ? size : FILE_MAX_BYTES);
  else attributes.restoreBounds(toOffset(BigInt(handed.atLeast)), toOffset(BigInt(handed.atMost)));
}

/** Returns the inode, or the error for its handles. */
async function find({ namespace }: Volume, { ino, kernelGeneration, kernelSize, isOrphan, record }: HandedInode): Promise<Inode | FsError> {
  const number = namespace.numberOf(ino);
  if (record !== null) {
    const { version, fileId, counters } = record;
    const attributes = decodeInode(Buffer.from(record.attributes, "base64"), fileId);
    return namespace.adoptRemoved({ number, version, isCorrupt: false, attributes, counters, region0: null, leased: false });
  }
  try {
    const inode = await namespace.fetch(number);
    inode.restoreLifeCycle(isOrphan ?? inode.stored.nlink === 0);
    inode.inKernel.pages.markCurrent(kernelGeneration);
    if (inode.isRegular) restoreKernelSize(inode, kernelSize);
    return inode;
  } catch (error) {
    if (error instanceof CorruptionError || (error instanceof FsError && error.code === "ESTALE")) return error;
    throw error;
  }
}
