/** Checks that the consecutive records of one inode decrypt and are consistent with each other. */
import type { FileId } from "#client/crypto/file-id.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { carriedFileId, openRecord } from "#client/crypto/record-seal.ts";
import { isAttrKey, isRegionKey, regionOfKey } from "#common/protocol/model/record-keys.ts";
import type { Name } from "../posix/vfs.ts";
import { decodeRegion } from "../records/composition.ts";
import { decodeInode, type InodeAttributes, RecordFormatError, regionFits } from "../records/inode-record.ts";
import { xattrSum } from "../records/xattr-sum.ts";
import type { KeyedRecord } from "../rewrite/rewrite-tools.ts";

/** The faults in an inode's own records. */
export interface InodeFaults {
  /** Texts that follow "inode N: ". */
  readonly corruptions: readonly string[];
  /** The bytes that its extents cover, if all were read and the attributes disagree. */
  readonly allocated: number | null;
  /** Whether the inode has records, but no attributes. */
  readonly isLeftover: boolean;
}

export class InodeScan {
  readonly number: number;
  /** Version of the attributes' record; 0: there is none. */
  version = 0;
  /** The inode's attributes, or null if they are missing or corrupt. */
  attributes: InodeAttributes | null = null;
  readonly #keys: NamespaceKeys;
  readonly #corruptions: string[] = [];
  readonly #xattrs = new Map<Name, Uint8Array>();
  readonly #regions = new Set<number>();
  #covered = 0;
  #isWhole = true;

  constructor(keys: NamespaceKeys, number: number) {
    this.#keys = keys;
    this.number = number;
  }

  /** Checks the inode's next record. Records must arrive in key order, so the attributes come first. */
  add({ key, record }: KeyedRecord): void {
    if (isAttrKey(key)) {
      this.version = record.version;
      this.attributes = this.#attempt("inode record", () => {
        const fileId = carriedFileId(record.value);
        return decodeInode(openRecord(this.#keys, key, record.link, fileId, record.value), fileId);
      });
      return;
    }
    const { attributes } = this;
    // The other records cannot be decrypted without the attributes' file id.
    if (attributes === null) return;
    if (isRegionKey(key)) this.#addRegion(attributes, { key, record });
    else this.#addXattr(attributes.fileId, { key, record });
  }

  #addRegion(attributes: InodeAttributes, { key, record }: KeyedRecord): void {
    const region = regionOfKey(key);
    this.#regions.add(region);
    const stored = this.#attempt(`extent map of region ${region}`, () =>
      decodeRegion(openRecord(this.#keys, key, record.link, attributes.fileId, record.value), this.#keys.namespace),
    );
    if (stored === null) {
      this.#isWhole = false;
      return;
    }
    this.#covered += stored.map.coveredBytes;
    if (regionFits(attributes, region, stored.generation)) return;
    this.#isWhole = false;
    this.#corruptions.push(`extent map of region ${region} does not match the inode's generation`);
  }

  #addXattr(fileId: FileId, { key, record }: KeyedRecord): void {
    const opened = this.#attempt("an extended attribute", () => openRecord(this.#keys, key, record.link, fileId, record.value));
    if (opened === null) return;
    const plaintext = Buffer.from(opened);
    const nameEnd = 1 + (plaintext[0] ?? 0);
    this.#xattrs.set(plaintext.toString("latin1", 1, nameEnd), new Uint8Array(plaintext.subarray(nameEnd)));
  }

  #attempt<T>(what: string, open: () => T): T | null {
    try {
      return open();
    } catch (error) {
      if (!(error instanceof IntegrityError || error instanceof RecordFormatError)) throw error;
      this.#corruptions.push(`${what} is corrupt`);
      return null;
    }
  }

  /** Ends the scan. Returns the inode's faults, or null if it has none. */
  end(): InodeFaults | null {
    const { attributes } = this;
    const corruptions = [...this.#corruptions];
    let allocated: number | null = null;
    if (attributes !== null) {
      attributes.regionGenerations.forEach((generation, region) => {
        if (generation !== 0 && !this.#regions.has(region)) corruptions.push(`extent map of region ${region} is missing`);
      });
      if (corruptions.length === 0 && xattrSum(this.#xattrs) !== attributes.xattrSum)
        corruptions.push("extended attributes do not match the inode's checksum");
      if (this.#isWhole && this.#covered !== attributes.allocated && corruptions.length === 0) allocated = this.#covered;
    }
    const isLeftover = this.version === 0;
    return corruptions.length === 0 && allocated === null && !isLeftover ? null : { corruptions, allocated, isLeftover };
  }
}
