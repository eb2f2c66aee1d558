/**
 * The checksum of all extended attributes of an inode. The inode record holds it, which exposes an older or missing value. It is encrypted
 * with that record, so it needs no key.
 *
 * Format 3 defines it as 16 bytes of one SHA-256 over the lengths, names and values, in name order. A change must therefore rehash
 * everything after its name. XattrDigest caches the earlier hash states, the order and the encoding.
 */
import { createHash, type Hash } from "node:crypto";
import type { Name } from "../posix/vfs.ts";

/** A page with more entries is split. Each page keeps a hash state, and a change encodes one page. */
const PAGE_ENTRIES_MAX = 64;
const PAGE_BYTES_MAX = 64 * 1024;
/** Larger values are hashed in place. Smaller ones are copied, which costs less than a call. */
const COPIED_MAX_BYTES = 256;
const HEAD_BYTES = 8;

type Entry = readonly [name: Name, value: Uint8Array];

interface Page {
  readonly entries: readonly Entry[];
  /** The input of the hash. */
  readonly parts: readonly Uint8Array[];
}

/** The checksum, with one character for each byte; "" for no attributes. */
export function xattrSum(xattrs: ReadonlyMap<Name, Uint8Array>): string {
  return XattrDigest.of(xattrs).sum;
}

/** An immutable digest of an inode's extended attributes. */
export class XattrDigest {
  readonly #pages: readonly Page[];
  /** The hash state before each page, as far as it is known. */
  readonly #states: Hash[];
  /** The size of the listxattr(2) result. */
  readonly listBytes: number;

  private constructor(pages: readonly Page[], states: Hash[], listBytes: number) {
    this.#pages = pages;
    this.#states = states;
    this.listBytes = listBytes;
  }

  static of(xattrs: ReadonlyMap<Name, Uint8Array>): XattrDigest {
    const entries = [...xattrs].sort(([a], [b]) => (a < b ? -1 : 1));
    const listBytes = entries.reduce((sum, [name]) => sum + name.length + 1, 0);
    return new XattrDigest(pagesOf(entries), [], listBytes);
  }

  /** A new digest in which the attribute has this value, or is absent if `value` is null. */
  with(name: Name, value: Uint8Array | null): XattrDigest {
    const index = Math.max(
      0,
      this.#pages.findLastIndex(({ entries }) => (entries[0] as Entry)[0] <= name),
    );
    const before = this.#pages[index]?.entries ?? [];
    const own: Entry[] = value === null ? [] : [[name, value]];
    const entries = [...before.filter(([other]) => other < name), ...own, ...before.filter(([other]) => other > name)];
    const listBytes = this.listBytes + (entries.length - before.length) * (name.length + 1);
    return new XattrDigest(
      [...this.#pages.slice(0, index), ...pagesOf(entries), ...this.#pages.slice(index + 1)],
      this.#states.slice(0, index + 1),
      listBytes,
    );
  }

  get sum(): string {
    if (this.#pages.length === 0) return "";
    if (this.#states.length === 0) this.#states.push(createHash("sha256"));
    for (const { parts } of this.#pages.slice(this.#states.length - 1)) {
      const hash = (this.#states.at(-1) as Hash).copy();
      for (const part of parts) hash.update(part);
      this.#states.push(hash);
    }
    return (this.#states.at(-1) as Hash).copy().digest().toString("latin1", 0, 16);
  }
}

function pagesOf(entries: readonly Entry[]): Page[] {
  if (entries.length === 0) return [];
  const fits = entries.length <= PAGE_ENTRIES_MAX && entries.reduce((sum, [, value]) => sum + value.length, 0) <= PAGE_BYTES_MAX;
  if (fits || entries.length === 1) return [{ entries, parts: encode(entries) }];
  const half = entries.length >> 1;
  return [...pagesOf(entries.slice(0, half)), ...pagesOf(entries.slice(half))];
}

function encode(entries: readonly Entry[]): Uint8Array[] {
  const copiedBytes = (value: Uint8Array): number => (value.length <= COPIED_MAX_BYTES ? value.length : 0);
  const bytes = Buffer.alloc(entries.reduce((sum, [name, value]) => sum + HEAD_BYTES + name.length + copiedBytes(value), 0));
  const parts: Uint8Array[] = [];
  let from = 0;
  let at = 0;
  for (const [name, value] of entries) {
    at = bytes.writeUInt32LE(value.length, bytes.writeUInt32LE(name.length, at));
    at += bytes.write(name, at, "latin1");
    if (value.length <= COPIED_MAX_BYTES) {
      bytes.set(value, at);
      at += value.length;
    } else {
      parts.push(bytes.subarray(from, at), value);
      from = at;
    }
  }
  return [...parts, bytes.subarray(from)];
}
