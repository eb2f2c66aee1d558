/** Where a local directory lies in the mount table. That shows its path within its filesystem, which no bind mount changes. */
import { existsSync, readdirSync, readlinkSync } from "node:fs";
import type { Name } from "#client/fs/posix/vfs.ts";
import { type MountEntry, mountOf, readMounts } from "#common/process/system/mountinfo.ts";
import { foldCase, swapCase } from "./letter-case.ts";
import { nameOf, textOf } from "./tree.ts";

export class LocalPosition {
  /** The directory's absolute path without symbolic links; empty for "/". */
  readonly #path: Name;
  /** The directory's mount, or null if the table lacks it, as in a chroot. */
  readonly #mount: MountEntry | null;
  /** The mount table, by mount point. */
  readonly #mounts: ReadonlyMap<Name, MountEntry>;

  private constructor(path: Name, mount: MountEntry | null, mounts: ReadonlyMap<Name, MountEntry>) {
    this.#path = path;
    this.#mount = mount;
    this.#mounts = mounts;
  }

  /** The position of an open directory. `link` is its descriptor's link in /proc/self/fd. */
  static of(link: string): LocalPosition {
    const path = readlinkSync(link, "buffer").toString("latin1");
    const mounts = readMounts();
    const mount = mountOf(textOf(path), mounts);
    const top = withoutSlash(mount?.mountpoint ?? "/");
    let position = new LocalPosition(top, mount, new Map(mounts.map((entry) => [nameOf(entry.mountpoint), entry])));
    for (const name of path.slice(top.length).split("/").filter(Boolean)) position = position.child(position.#storedSpelling(name));
    return position;
  }

  /** A FUSE filesystem that ignores case can show one directory with another inode number for each spelling. */
  #storedSpelling(name: Name): Name {
    const at = (last: Name): Buffer => Buffer.from(`${this.#path}/${last}`, "latin1");
    const isForeignFuse = this.#mount?.type.startsWith("fuse") === true && !this.isKiseki;
    if (!isForeignFuse || swapCase(name) === name || !existsSync(at(swapCase(name)))) return name;
    const names = readdirSync(at(""), "buffer").map((bytes) => Buffer.from(bytes).toString("latin1"));
    return names.includes(name) ? name : (names.find((other) => foldCase(other) === foldCase(name)) ?? name);
  }

  child(name: Name): LocalPosition {
    const path = `${this.#path}/${name}`;
    return new LocalPosition(path, this.#mounts.get(path) ?? this.#mount, this.#mounts);
  }

  get isMountPoint(): boolean {
    return this.#mounts.has(this.#path);
  }

  get isKiseki(): boolean {
    return this.#mount?.type === "fuse.kiseki";
  }

  /** The device, and the path from the root of its filesystem. */
  get identity(): string {
    const { device = "", root = "/", mountpoint = "/" } = this.#mount ?? {};
    return device + withoutSlash(root) + this.#path.slice(withoutSlash(mountpoint).length);
  }

  get ancestors(): string[] {
    const { identity } = this;
    return Array.from(identity.matchAll(/\//g), ({ index }) => identity.slice(0, index));
  }
}

function withoutSlash(path: string): Name {
  return path === "/" ? "" : nameOf(path);
}
