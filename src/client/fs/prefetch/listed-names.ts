/**
 * The names and inode numbers that readdir has returned for a large directory, in a tenth of the memory of cached entries. They only predict
 * which entries an application uses next, so they need no lease and may be outdated.
 */

import { setImmediate as nextTurn } from "node:timers/promises";
import { partitionPoint } from "#common/arrays.ts";
import type { Name } from "../posix/vfs.ts";
import type { ListedEntry } from "../shard/staged-tree.ts";

/** A record has the low 32 bits of the inode number, the name's length in one byte, and the name. */
const LENGTH_AT = 4;
const NAME_AT = 5;
/** Each of the two orders has a record's offset. */
const ORDER_BYTES = 2 * Uint32Array.BYTES_PER_ELEMENT;
/** A sort lets the mount serve requests after this many comparisons, which take a few milliseconds. */
const COMPARISONS_AT_ONCE = 65_536;

export type SortOrder = "name" | "number";

export class ListedNames {
  #records = Buffer.alloc(0);
  #usedBytes = 0;
  count = 0;

  /** Includes the memory of a sort's result. */
  get bytes(): number {
    return this.#usedBytes + this.count * ORDER_BYTES;
  }

  add({ name, number }: Pick<ListedEntry, "name" | "number">): void {
    const at = this.#usedBytes;
    this.#usedBytes += NAME_AT + name.length;
    if (this.#usedBytes > this.#records.length) {
      const larger = Buffer.allocUnsafeSlow(2 * this.#usedBytes);
      this.#records.copy(larger, 0, 0, at);
      this.#records = larger;
    }
    this.#records.writeUInt32LE(number >>> 0, at);
    this.#records[at + LENGTH_AT] = name.length;
    this.#records.write(name, at + NAME_AT, "latin1");
    this.count++;
  }

  /** Drops all but the newest `count` names. */
  keepLast(count: number): void {
    if (count >= this.count) return;
    this.#records = Buffer.from(this.#records.subarray(this.#offsets()[this.count - count] ?? this.#usedBytes, this.#usedBytes));
    this.#usedBytes = this.#records.length;
    this.count = count;
  }

  /** The result has the names that were added before this call. */
  async sort(): Promise<SortedNames> {
    const records = this.#records;
    const offsets = this.#offsets();
    const number = await mergeSort(offsets.slice(), (a, b) => records.readUInt32LE(a) - records.readUInt32LE(b));
    return new SortedNames(records, { number, name: await mergeSort(offsets, (a, b) => compareNames(records, a, b)) });
  }

  #offsets(): Uint32Array {
    const offsets = new Uint32Array(this.count);
    for (let i = 0, at = 0; i < offsets.length; i++, at = endOf(this.#records, at)) offsets[i] = at;
    return offsets;
  }
}

export class SortedNames {
  readonly #records: Buffer;
  readonly #orders: Readonly<Record<SortOrder, Uint32Array>>;

  constructor(records: Buffer, orders: Readonly<Record<SortOrder, Uint32Array>>) {
    this.#records = records;
    this.#orders = orders;
  }

  /** The name's position in each order; null if it was not listed. */
  positionsOf(name: Name): Record<SortOrder, number> | null {
    const position = this.#search("name", (at) => this.#nameAt(at) < name);
    const at = this.#orders.name[position];
    if (at === undefined || this.#nameAt(at) !== name) return null;
    return { name: position, number: this.#searchNumber(this.#records.readUInt32LE(at)) };
  }

  /** A name of the inode; null if none was listed. */
  nameOf(number: number): Name | null {
    const at = this.#orders.number[this.#searchNumber(number >>> 0)];
    return at !== undefined && this.#records.readUInt32LE(at) === number >>> 0 ? this.#nameAt(at) : null;
  }

  /** The names from one position to another, both included. */
  between(order: SortOrder, one: number, other: number): Name[] {
    const offsets = this.#orders[order].subarray(Math.max(0, Math.min(one, other)), Math.max(one, other) + 1);
    return Array.from(offsets, (at) => this.#nameAt(at));
  }

  #nameAt(at: number): Name {
    return this.#records.toString("latin1", at + NAME_AT, endOf(this.#records, at));
  }

  #searchNumber(number: number): number {
    return this.#search("number", (at) => this.#records.readUInt32LE(at) < number);
  }

  /** The first position whose record is not before the wanted one. */
  #search(order: SortOrder, isBefore: (at: number) => boolean): number {
    const offsets = this.#orders[order];
    return partitionPoint(offsets.length, (i) => isBefore(offsets[i] as number));
  }
}

function endOf(records: Buffer, at: number): number {
  return at + NAME_AT + (records[at + LENGTH_AT] as number);
}

function compareNames(records: Buffer, a: number, b: number): number {
  const lengthA = records[a + LENGTH_AT] as number;
  const lengthB = records[b + LENGTH_AT] as number;
  for (let i = NAME_AT, end = NAME_AT + Math.min(lengthA, lengthB); i < end; i++) {
    const difference = (records[a + i] as number) - (records[b + i] as number);
    if (difference !== 0) return difference;
  }
  return lengthA - lengthB;
}

/** Overwrites `items`. The built-in sort cannot pause, and would block the mount for about a second for a million names. */
async function mergeSort(items: Uint32Array, compare: (a: number, b: number) => number): Promise<Uint32Array> {
  let from = items;
  let to: Uint32Array = new Uint32Array(items.length);
  for (let width = 1; width < items.length; width *= 2) {
    for (let start = 0; start < items.length; start += 2 * width) {
      const middle = Math.min(start + width, items.length);
      const end = Math.min(middle + width, items.length);
      for (let out = start, left = start, right = middle; out < end; out++) {
        const takesLeft = right === end || (left < middle && compare(from[left] as number, from[right] as number) <= 0);
        to[out] = from[takesLeft ? left++ : right++] as number;
        if ((out + 1) % COMPARISONS_AT_ONCE === 0) await nextTurn();
      }
    }
    [from, to] = [to, from];
  }
  return from;
}
