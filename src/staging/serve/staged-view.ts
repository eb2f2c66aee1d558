/**
 * One namespace's staged inodes. Each is served from its complete manifest until this client changes it or the dataset is released. If two
 * datasets contain an inode, the one staged last wins.
 */
import type { InodeBundle, ResponseOf, StoredRecord } from "../../protocol/messages.ts";
import { inodeKey } from "../../protocol/model/record-keys.ts";
import { type Manifest, ManifestError, StageState } from "../manifest/manifest.ts";

/** Slots for recent results of find(), which one request calls several times. */
const RECENT_SLOTS = 1_024;

/** A staged inode's dataset, and the location of its data. */
export interface StagedInode {
  readonly manifest: Manifest;
  readonly kind: number;
}

export class StagedView {
  /** The newest first. Replaced, not changed, so that a loop over it survives the removal of a corrupt manifest. */
  #manifests: readonly Manifest[] = [];
  readonly #recent = new Array<{ ino: number; staged: StagedInode | undefined } | null>(RECENT_SLOTS).fill(null);
  readonly #onFault: (error: ManifestError) => void;

  /** `onFault` must remove the manifest. */
  constructor(onFault: (error: ManifestError) => void) {
    this.#onFault = onFault;
  }

  get isEmpty(): boolean {
    return this.#manifests.length === 0;
  }

  /** Adds a complete dataset. */
  add(manifest: Manifest): void {
    this.#manifests = [manifest, ...this.#manifests];
    this.forgetRecent();
  }

  remove(manifest: Manifest): void {
    this.#manifests = this.#manifests.filter((other) => other !== manifest);
    this.forgetRecent();
  }

  /** Call it after another process has changed a manifest. */
  forgetRecent(): void {
    this.#recent.fill(null);
  }

  /** Removes an inode that this client changes, so that it comes from the node. Returns whether it was staged. */
  leave(ino: number): boolean {
    if (!this.has(ino)) return false;
    this.#recent[ino % RECENT_SLOTS] = null;
    // A manifest that cannot record it is dropped, because a process that adopts the pool would serve the old state.
    for (const manifest of this.#manifests)
      if (manifest.inodeFilter.mayHave(ino)) this.#guarded(() => manifest.setState(ino, StageState.left));
    return true;
  }

  #guarded<T>(work: () => T): T | null {
    try {
      return work();
    } catch (error) {
      if (!(error instanceof ManifestError)) throw error;
      this.#onFault(error);
      return null;
    }
  }

  find(ino: number): StagedInode | undefined {
    const recent = this.#recent[ino % RECENT_SLOTS];
    if (recent?.ino === ino) return recent.staged;
    let staged: StagedInode | undefined;
    for (const manifest of this.#manifests) {
      const row = manifest.inodeFilter.mayHave(ino) ? this.#guarded(() => manifest.stateOf(ino)) : null;
      if (row === null || row.state === StageState.left) continue;
      staged = { manifest, kind: row.kind };
      break;
    }
    this.#recent[ino % RECENT_SLOTS] = { ino, staged };
    return staged;
  }

  has(ino: number): boolean {
    return this.find(ino) !== undefined;
  }

  /** null: it is not staged. @throws ManifestError, as do all methods below */
  bundle(ino: number, region0MaxBytes: number): InodeBundle | null {
    const staged = this.find(ino);
    return staged === undefined ? null : staged.manifest.bundle(ino, staged.kind, region0MaxBytes);
  }

  /** The namespace's size and free space when its newest dataset was staged; null: unknown. */
  get space(): ResponseOf<"statfs"> | null {
    return this.#manifests[0]?.space ?? null;
  }

  // ---- ancestor directories ----

  isAbove(ino: number): boolean {
    return this.#below(ino) !== undefined;
  }

  /** The newest dataset that has this ancestor. */
  #below(ino: number): Manifest | undefined {
    return this.#manifests.find(({ ancestors }) => ancestors.has(ino));
  }

  /** A staged inode, or an unleased ancestor as it was at staging time. */
  offlineBundle(ino: number, region0MaxBytes: number): InodeBundle | null {
    const staged = this.bundle(ino, region0MaxBytes);
    if (staged !== null) return staged;
    const manifest = this.#below(ino);
    // A dataset's top directory is also among the ancestors. Once it has left, that copy would undo this client's change.
    if (manifest === undefined || manifest.stateOf(ino)?.state === StageState.left) return null;
    const { ancestors } = manifest;
    return { ino, attr: ancestors.record(inodeKey(ino)), counters: ancestors.counters(ino), region0: null, leased: false };
  }

  aboveEntry(key: Uint8Array): StoredRecord | null {
    for (const { ancestors } of this.#manifests) {
      const dentry = ancestors.record(key);
      if (dentry !== null) return dentry;
    }
    return null;
  }
}
