/** The records of an inode that is about to be created: owner, mode, inherited ACLs and birth time. */
import { newFileId } from "#client/crypto/file-id.ts";
import { xattrPut } from "../inodes/attributes.ts";
import type { Inode } from "../inodes/inode.ts";
import { inodePut } from "../inodes/inode-change.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { ACCESS_ACL, type Acl, aclWithMode, DEFAULT_ACL, encodeAcl, isMinimal, modeWithAcl, summarizeAcls } from "../posix/acl.ts";
import { now, type Timestamp } from "../posix/clock.ts";
import type { Caller, Name } from "../posix/vfs.ts";
import { emptyAttributes, FileType, type InodeAttributes } from "../records/inode-record.ts";
import { birthUsOf, setAclSummary, setBirthUs } from "../records/spare-fields.ts";
import { xattrSum } from "../records/xattr-sum.ts";
import type { PlainPut } from "../shard/change.ts";
import { xattrsOf } from "../shard/loaded.ts";

const SET_GID = 0o2000;
const PERMISSIONS = 0o7777;
/** A copy is created with this many extended attributes, besides its ACLs. At 64 KiB each, they fit one commit. */
const XATTRS_AT_ONCE = 8;
const NO_XATTRS: ReadonlyMap<Name, Uint8Array> = new Map();

export interface InodeDetails {
  /** The caller opens the new file at once. */
  readonly isOpened?: boolean;
  readonly rdev?: number;
  readonly target?: Name;
  /** The new inode gets this one's permissions, owner, extended attributes and times except ctime, and inherits nothing. */
  readonly copyOf?: { readonly attributes: InodeAttributes; readonly xattrs: ReadonlyMap<Name, Uint8Array> };
}

/** An inode that is about to be created. Its link count is 0 until named() is called. */
export class NewInode {
  readonly number: number;
  readonly time: Timestamp;
  readonly type: number;
  readonly attributes: InodeAttributes;
  /** The extended attributes of a copy that its creator must set afterwards. */
  laterXattrs: readonly [Name, Uint8Array][] = [];
  #xattrs = NO_XATTRS;

  /** `defaultAcl`: the default ACL of `dir`, which replaces the caller's umask. */
  constructor(number: number, caller: Caller, dir: Inode, defaultAcl: Acl | null, mode: number, details: InodeDetails) {
    const { sec, nsec: exactNsec } = now();
    // The birth time has microseconds, and must equal the other times.
    const nsec = exactNsec - (exactNsec % 1_000);
    const type = mode & FileType.MASK;
    const isDirectory = type === FileType.DIRECTORY;
    const inheritsGroup = (dir.mode & SET_GID) !== 0;
    const target = details.target ?? "";
    this.number = number;
    this.time = { sec, nsec };
    this.type = type;
    const fullMode = type | (mode & PERMISSIONS) | (inheritsGroup && isDirectory ? SET_GID : 0);
    this.attributes = emptyAttributes(newFileId(), fullMode, sec, nsec);
    this.attributes.uid = caller.uid;
    this.attributes.gid = inheritsGroup ? dir.gid : caller.gid;
    this.attributes.rdev = details.rdev ?? 0;
    this.attributes.size = target.length;
    this.attributes.parent = isDirectory ? dir.number : 0;
    this.attributes.target = target;
    setBirthUs(this.attributes, sec * 1e6 + nsec / 1_000);
    if (details.copyOf !== undefined) this.#copy(details.copyOf.attributes, details.copyOf.xattrs);
    else if (type === FileType.SYMLINK) return;
    else if (defaultAcl !== null) this.#inherit(defaultAcl);
    else this.attributes.mode &= ~caller.umask;
  }

  get fileId(): string {
    return this.attributes.fileId;
  }

  /** Gives the inode its first link. `nameSum` is the hash of its name. */
  named(nameSum: string): void {
    this.attributes.nlink = 1;
    this.attributes.nameSum = nameSum;
  }

  puts({ shard }: NamespaceCache): PlainPut[] {
    const puts = [inodePut(this.number, this.attributes)];
    for (const [name, value] of this.#xattrs) puts.push(xattrPut(shard.xattrKey(this.number, name), this.fileId, name, value));
    return puts;
  }

  /** Handles a delta that failed because the number is in use. Returns the error to throw. */
  rejectNumber(namespace: NamespaceCache): Error {
    namespace.forgetNumbers();
    return namespace.shard.rejectResponse(this.number, "the node has granted its number twice");
  }

  /** Caches the inode, after the delta `version` has stored its records. */
  adopt(namespace: NamespaceCache, version: number, leased: boolean): Inode {
    // While the response has waited for a recall, another call may have fetched the inode, and changed it.
    const fetched = namespace.peek(this.number);
    if (fetched?.fileId === this.fileId) {
      fetched.setCommittedSeq(Math.max(fetched.committedSeq, version));
      return fetched;
    }
    const isDirectory = this.type === FileType.DIRECTORY;
    const counters = isDirectory ? { links: 0, entries: 0, mtimeSec: 0, mtimeNsec: 0, bumps: 0 } : null;
    const { number, attributes } = this;
    const inode = namespace.adopt({ number, version, isCorrupt: false, attributes, counters, region0: null, leased });
    if (this.#xattrs.size > 0) inode.cacheXattrs(xattrsOf(new Map(this.#xattrs)));
    if (isDirectory) {
      const { directory } = inode;
      directory.isLeased = leased;
      directory.markComplete(0);
      directory.lastOwnChange = "creation";
      if (!leased) directory.forget();
    } else {
      inode.content.allRegionsKnown = true;
      inode.inKernel.pages.markCurrent(0);
    }
    return inode;
  }

  #inherit(acl: Acl): void {
    const { attributes } = this;
    attributes.mode &= modeWithAcl(attributes.mode, acl);
    const xattrs = new Map<Name, Uint8Array>();
    if (!isMinimal(acl)) xattrs.set(ACCESS_ACL, encodeAcl(aclWithMode(acl, attributes.mode)));
    if (this.type === FileType.DIRECTORY) xattrs.set(DEFAULT_ACL, encodeAcl(acl));
    this.#setXattrs(xattrs);
  }

  #copy(original: InodeAttributes, xattrs: ReadonlyMap<Name, Uint8Array>): void {
    const { uid, gid, atimeSec, atimeNsec, mtimeSec, mtimeNsec } = original;
    Object.assign(this.attributes, { mode: this.type | (original.mode & PERMISSIONS), uid, gid, atimeSec, atimeNsec, mtimeSec, mtimeNsec });
    setBirthUs(this.attributes, birthUsOf(original));
    this.laterXattrs = [...xattrs].filter(([name]) => name !== ACCESS_ACL && name !== DEFAULT_ACL).slice(XATTRS_AT_ONCE);
    const first = new Map(xattrs);
    for (const [name] of this.laterXattrs) first.delete(name);
    this.#setXattrs(first);
  }

  #setXattrs(xattrs: ReadonlyMap<Name, Uint8Array>): void {
    this.#xattrs = xattrs;
    this.attributes.xattrSum = xattrSum(xattrs);
    setAclSummary(this.attributes, summarizeAcls(xattrs.get(ACCESS_ACL), xattrs.has(DEFAULT_ACL)));
  }
}
