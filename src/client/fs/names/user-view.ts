/**
 * A directory tree as one user may see it. The kernel checks the permissions of system calls, but not those of a command that an ioctl
 * carries (Vfs.command). It has only checked that the user may open `top`.
 */
import { loadAcl } from "../inodes/acls.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { ACCESS_ACL, grants, Permission } from "../posix/acl.ts";
import { FsError } from "../posix/errno.ts";
import type { Caller, Name } from "../posix/vfs.ts";

export interface MountUsers {
  /** The mount options uid= and gid=. */
  readonly uid: number | null;
  readonly gid: number | null;
  /** false: the mount lacks the option acl, so the mode must admit the user as well as the ACL. */
  readonly acls?: boolean;
}

/** "/a/b" gives "/a" and "b". */
export function splitPath(path: Name): [parent: Name, name: Name] {
  const at = path.lastIndexOf("/");
  return [path.slice(0, at), path.slice(at + 1)];
}

export function isAtOrBelow(path: Name, top: Name): boolean {
  return path === top || path.startsWith(`${top}/`);
}

/** Paths start at `top`: "" is that directory, and "/a/b" lies below it. Symbolic links are not followed. */
export class UserView {
  readonly namespace: NamespaceCache;
  readonly top: Inode;
  /** The user's identity. Its groups are known only until its request has a reply, so a command that spans several requests replaces it. */
  caller: Caller;
  readonly #users: MountUsers;
  /** The inode numbers of searchable directories, by path. null: there is no such directory. */
  readonly #directories = new Map<Name, number | null | "denied">();

  constructor(namespace: NamespaceCache, top: Inode, caller: Caller, users: MountUsers) {
    this.namespace = namespace;
    this.top = top;
    this.caller = caller;
    this.#users = users;
  }

  owns(owner: number): boolean {
    return this.caller.uid === (this.#users.uid ?? owner);
  }

  /** Root acts for every owner. */
  actsFor(owner: number): boolean {
    return this.caller.uid === 0 || this.owns(owner);
  }

  /** @throws FsError EACCES */
  async require(inode: Inode, permissions: number): Promise<void> {
    if (!(await this.may(inode, permissions))) throw new FsError("EACCES");
  }

  async may(inode: Inode, permissions: number): Promise<boolean> {
    if (this.caller.uid === 0) return true;
    const shown = { mode: inode.mode, uid: this.#users.uid ?? inode.uid, gid: this.#users.gid ?? inode.gid };
    if (this.#users.acls === false && !grants(shown, null, this.caller, permissions)) return false;
    return grants(shown, await loadAcl(this.namespace, inode, ACCESS_ACL), this.caller, permissions);
  }

  /** The user may search every existing directory above the path. */
  async reaches(path: Name): Promise<boolean> {
    return path === "" || (await this.#search(splitPath(path)[0])) !== "denied";
  }

  /** The inode at a path, or null if it does not exist. @throws FsError EACCES */
  async find(path: Name): Promise<Inode | null> {
    if (path === "") return this.top;
    const [parent, name] = splitPath(path);
    const directory = await this.#search(parent);
    if (directory === "denied") throw new FsError("EACCES");
    return directory === null ? null : await this.namespace.directories.lookup(await this.namespace.getDirectory(directory), name);
  }

  /** The deepest directory at or above the path that exists, and that the user may search. */
  async deepestDirectory(path: Name): Promise<{ path: Name; ino: number }> {
    const number = path === "" ? this.top.number : await this.#search(path);
    return typeof number === "number" ? { path, ino: this.namespace.mountIno(number) } : await this.deepestDirectory(splitPath(path)[0]);
  }

  async #search(path: Name): Promise<number | null | "denied"> {
    let found = this.#directories.get(path);
    if (found !== undefined) return found;
    if (!(await this.reaches(path))) found = "denied";
    else {
      const inode = await this.find(path);
      if (inode?.isDirectory !== true) found = null;
      else found = (await this.may(inode, Permission.SEARCH)) ? inode.number : "denied";
    }
    this.#directories.set(path, found);
    return found;
  }
}
