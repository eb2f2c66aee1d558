/** Maps inodes to paths. fsck builds it only when it needs a path. */
import type { FileId } from "#client/crypto/file-id.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { openRecord } from "#client/crypto/record-seal.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { inodeOfKey, KEY_KIND_DENTRY, KEY_KIND_ORPHAN } from "#common/protocol/model/record-keys.ts";
import type { Name } from "../posix/vfs.ts";
import { decodeDentry, FileType, RecordFormatError } from "../records/inode-record.ts";
import { pages } from "../rewrite/rewrite-tools.ts";
import type { CheckTools } from "./check-tools.ts";
import type { SeenInodes } from "./seen-inode.ts";

interface Place {
  readonly parent: number;
  /** The entry's name, or null if it is corrupt. */
  readonly name: Name | null;
}

/** Greater depth means a cycle. */
const DEPTH_MAX = 4_096;

export class TreeNames {
  readonly #places: ReadonlyMap<number, Place>;

  private constructor(places: ReadonlyMap<number, Place>) {
    this.#places = places;
  }

  /** Reads the entries of all directories, and of the `wanted` other inodes (null: all). */
  static async read(tools: CheckTools, inodes: SeenInodes, wanted: ReadonlySet<number> | null): Promise<TreeNames> {
    const places = new Map<number, Place>();
    for await (const page of pages(tools, Uint8Array.of(KEY_KIND_DENTRY), Uint8Array.of(KEY_KIND_ORPHAN))) {
      for (const { key, record } of page) {
        const isNeeded = inodes.get(record.link)?.type === FileType.DIRECTORY || wanted === null || wanted.has(record.link);
        if (!isNeeded || places.has(record.link)) continue;
        const parent = inodeOfKey(key);
        places.set(record.link, { parent, name: nameIn(tools, inodes.get(parent)?.fileId ?? null, key, record) });
      }
    }
    return new TreeNames(places);
  }

  /** The absolute path, such as "/a/b", as latin1 bytes; null if a component is missing or corrupt. */
  pathOf(number: number): Name | null {
    const names: Name[] = [];
    for (let at = number; at !== ROOT_INO;) {
      const place = this.#places.get(at);
      if (place === undefined || place.name === null || names.length > DEPTH_MAX) return null;
      names.unshift(place.name);
      at = place.parent;
    }
    return `/${names.join("/")}`;
  }

  /** Whether the inode is `top` or one of its descendants. */
  isBelow(number: number, top: number): boolean {
    let at: number | undefined = number;
    for (let depth = 0; at !== undefined && depth < DEPTH_MAX; depth++) {
      if (at === top) return true;
      at = this.#places.get(at)?.parent;
    }
    return false;
  }
}

function nameIn({ keys }: CheckTools, directory: FileId | null, key: Uint8Array, record: { link: number; value: Uint8Array }): Name | null {
  if (directory === null) return null;
  try {
    return decodeDentry(openRecord(keys, key, record.link, directory, record.value)).name;
  } catch (error) {
    if (error instanceof IntegrityError || error instanceof RecordFormatError) return null;
    throw error;
  }
}
