/** The synthetic root of a mount with several namespaces. Each entry is the root of one volume. Nothing is stored. */
import { NAMESPACE_NAME_PATTERN, NAMESPACES_MAX, ROOT_INO } from "#common/protocol/limits.ts";
import { NAMESPACE_SPAN } from "./inodes/namespace.ts";
import { now } from "./posix/clock.ts";
import { FsError } from "./posix/errno.ts";
import type { Attr, FillEntry, Name } from "./posix/vfs.ts";
import { FileType } from "./records/inode-record.ts";
import { fillDots, type SyntheticDirectory, syntheticAttr } from "./synthetic-directory.ts";
import type { Volume } from "./volume.ts";

/** Opens a namespace, by its original name, as volume number `index`. */
export type OpenVolume = (ns: string, index: number) => Promise<Volume>;

export interface MountRootOptions {
  /** The original names of the namespaces to show: a fixed list, or all that the node has. */
  namespaces: () => Promise<readonly string[]>;
  /** The original names of the namespaces to show. During an outage, it uses the node's last listing if there is one. */
  recentNamespaces: () => Promise<readonly string[]>;
  /** A namespace's current name. */
  nameOf: (ns: string) => string;
  open: OpenVolume;
  owner: { uid: number; gid: number };
}

const PERMISSIONS = 0o755;
const COOKIE_FIRST_NAME = 3;

export class MountRoot implements SyntheticDirectory {
  readonly parentIno = ROOT_INO;
  readonly #options: MountRootOptions;
  /** The volumes, by index. Index 0 is the mount's root itself. */
  readonly #volumes: (Volume | undefined)[] = [undefined];
  readonly #indexes = new Map<string, number>();
  readonly #opening = new Map<string, Promise<Volume>>();
  readonly #createdAt = now();

  constructor(options: MountRootOptions) {
    this.#options = options;
  }

  /** Volumes that are open. */
  get volumes(): Volume[] {
    return this.#volumes.filter((volume) => volume !== undefined);
  }

  /** Original names of the volumes from index 1 on; "" for an unused index. */
  get order(): string[] {
    const order = this.#volumes.slice(1).map(() => "");
    for (const [ns, index] of this.#indexes) order[index - 1] = ns;
    return order;
  }

  /** Opens volumes at the indexes that the previous process gave them. @throws FsError EIO: one already has another index */
  async openInOrder(order: readonly string[]): Promise<void> {
    const there = order.length === 0 ? [] : await this.#options.recentNamespaces();
    for (const [i, ns] of order.entries()) {
      const index = i + 1;
      if (index === this.#volumes.length && there.includes(ns)) await this.open(ns);
      else if (index === this.#volumes.length) this.#volumes.push(undefined);
      else if (ns !== "" && there.includes(ns) && this.#indexes.get(ns) !== index) {
        throw new FsError("EIO", `namespace ${ns} was opened concurrently as another volume`);
      }
    }
  }

  /** The volume that an inode number of the mount belongs to. */
  volume(ino: number): Volume {
    const volume = this.#volumes[Math.floor(ino / NAMESPACE_SPAN)];
    if (volume === undefined) throw new FsError("ESTALE");
    return volume;
  }

  attr(): Attr {
    const { owner } = this.#options;
    return syntheticAttr({ ino: ROOT_INO, permissions: PERMISSIONS, nlink: 2 + this.#indexes.size, owner, time: this.#createdAt });
  }

  async lookup(name: Name): Promise<Attr | null> {
    if (!NAMESPACE_NAME_PATTERN.test(name)) return null;
    const isCalled = (ns: string): boolean => this.#options.nameOf(ns) === name;
    const ns = [...this.#indexes.keys()].find(isCalled) ?? (await this.#options.namespaces()).find(isCalled);
    if (ns === undefined) return null;
    const { namespace } = await this.open(ns);
    return await namespace.get(ROOT_INO);
  }

  /** Returns a namespace's volume, and opens it on first use. */
  open(ns: string): Promise<Volume> {
    const index = this.#indexes.get(ns);
    const open = index === undefined ? undefined : this.#volumes[index];
    if (open !== undefined) return Promise.resolve(open);
    return this.#opening.getOrInsertComputed(ns, () => this.#open(ns).finally(() => this.#opening.delete(ns)));
  }

  async #open(ns: string): Promise<Volume> {
    if (this.#volumes.length > NAMESPACES_MAX) throw new FsError("ENOSPC", `more than ${NAMESPACES_MAX} namespaces in one mount`);
    const index = this.#volumes.length;
    this.#volumes.push(undefined);
    const volume = await this.#options.open(ns, index);
    this.#volumes[index] = volume;
    this.#indexes.set(ns, index);
    return volume;
  }

  async readdir(offset: number, fill: FillEntry): Promise<void> {
    if (!fillDots(ROOT_INO, ROOT_INO, offset, fill)) return;
    const shown = (await this.#options.recentNamespaces()).map((ns) => ({ ns, name: this.#options.nameOf(ns) }));
    shown.sort((a, b) => (a.name < b.name ? -1 : 1));
    for (let i = Math.max(0, offset - COOKIE_FIRST_NAME + 1); i < shown.length; i++) {
      const { ns, name } = shown[i] as (typeof shown)[number];
      const { namespace } = await this.open(ns);
      if (!fill(name, namespace.mountIno(ROOT_INO), FileType.DIRECTORY, COOKIE_FIRST_NAME + i, null)) return;
    }
  }
}
