/** One side of a comparison: a tree of a namespace or snapshot, read from its records without leases or a cache. */
import type { FileId } from "#client/crypto/file-id.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { type Name, RESERVED_NAME } from "../posix/vfs.ts";
import { FileType, type InodeAttributes } from "../records/inode-record.ts";
import type { LoadedEntry } from "../shard/loaded.ts";
import type { ShardClient } from "../shard/shard-client.ts";

/** Entries of one response. A walk holds one page for each open directory. */
const PAGE_ENTRIES = 512;
/** No leases, and no inline content. */
const WANT = { lease: false, region0MaxBytes: 0 };

export interface Identity {
  readonly number: number;
  readonly fileId: FileId;
  /** The file type: the S_IFMT part of the mode. */
  readonly type: number;
}

export interface TreeEntry extends Identity {
  readonly name: Name;
  /** The position in its directory, which is the same in every snapshot. */
  readonly cookie: number;
  /** The entry's attributes, or null if they are corrupt or missing. */
  readonly attributes: InodeAttributes | null;
}

function entryOf({ dentry: { name, cookie, number, fileId, type }, inode }: LoadedEntry): TreeEntry {
  return { name, cookie, number, fileId, type, attributes: inode === null || inode.isCorrupt ? null : inode.attributes };
}

/** All methods throw FsError. */
export class ComparedTree {
  readonly shard: ShardClient;
  /** The entry at the compared path, or null if the path does not exist. */
  top: TreeEntry | null = null;
  /** The directory of the trash, which is no part of the tree. */
  #reserved: number | null = null;

  private constructor(shard: ShardClient) {
    this.shard = shard;
  }

  /** `path` starts at the namespace's root. Symbolic links are not followed. */
  static async open(shard: ShardClient, path: readonly Name[]): Promise<ComparedTree> {
    const tree = new ComparedTree(shard);
    const root = { number: ROOT_INO, fileId: shard.rootFileId, type: FileType.DIRECTORY };
    // A namespace gets its root from its first mount.
    const stored = await shard.inode(ROOT_INO, WANT, { ...root, parent: 0 });
    if (stored === null) return tree;
    tree.#reserved = (await shard.lookup(root, RESERVED_NAME, WANT)).entry?.dentry.number ?? null;
    tree.top = { ...root, name: "", cookie: 0, attributes: stored.isCorrupt ? null : stored.attributes };
    for (const name of path) {
      const found: LoadedEntry | null = tree.top?.type === FileType.DIRECTORY ? (await shard.lookup(tree.top, name, WANT)).entry : null;
      tree.top = found && entryOf(found);
    }
    return tree;
  }

  /** A directory's entries, in the order of their cookies. */
  async *entries(directory: Identity | null): AsyncGenerator<TreeEntry, undefined> {
    if (directory === null) return;
    for (let after: Uint8Array = new Uint8Array(0), hasMore = true; hasMore;) {
      const page = await this.shard.list(directory, after, { limit: PAGE_ENTRIES, inodes: true, want: WANT });
      for (const entry of page.entries) if (entry.dentry.number !== this.#reserved) yield entryOf(entry);
      [after, hasMore] = [page.lastHash, page.more && page.entries.length > 0];
    }
  }

  /** An inode's attributes. null: this namespace or snapshot lacks the inode, or its attributes are corrupt. */
  async attributesOf(inode: Identity): Promise<InodeAttributes | null> {
    const attributes = await this.#attributes(inode.number);
    return attributes?.fileId === inode.fileId ? attributes : null;
  }

  async #attributes(number: number): Promise<InodeAttributes | null> {
    const inode = await this.shard.inode(number, WANT, { type: FileType.DIRECTORY, parent: 0, fileId: "" });
    return inode === null || inode.isCorrupt ? null : inode.attributes;
  }

  /** The attributes of a directory, if it lies anywhere below the top. */
  async findDirectory(directory: Identity): Promise<InodeAttributes | null> {
    if (this.top === null || directory.number === this.top.number) return null;
    const attributes = await this.attributesOf(directory);
    // Concurrent renames can make the parents of a live directory appear as a cycle.
    const seen = new Set([directory.number, 0, this.#reserved]);
    for (let parent = attributes?.parent ?? 0; !seen.has(parent); parent = (await this.#attributes(parent))?.parent ?? 0) {
      if (parent === this.top.number) return attributes;
      seen.add(parent);
    }
    return null;
  }
}
