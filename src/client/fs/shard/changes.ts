/**
 * Coalesces changes into one equivalent change. The last put of a record wins, and a record that is created and deleted again disappears.
 * Pure: it uses neither a clock nor the node.
 *
 * A check is kept only if no earlier change touched its record. The others were already evaluated against the batch.
 */
import { pushAll } from "#common/arrays.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { COMMIT_ITEMS_MAX } from "#common/protocol/limits.ts";
import type { Bump, ChangedFile, Check } from "#common/protocol/messages.ts";
import type { ByteRange } from "#common/protocol/model/byte-ranges.ts";
import { inodeOfKey, isAttrKey, isInodePrefix, isRegionKey, KEY_KIND_DENTRY } from "#common/protocol/model/record-keys.ts";
import { type Change, emptyChange, type PlainPut } from "./change.ts";
import { changedFilesOf } from "./changed-ranges.ts";

const NONE: never[] = [];
/** See nameOf. */
const ATTRIBUTES = "";

function keyOf(check: Check): Uint8Array | null {
  return check.kind === "version" || check.kind === "absent" || check.kind === "present" ? check.key : null;
}

/** An upper bound on the commit items that a change needs. */
function itemsOf(change: Change): number {
  const { checks, puts = NONE, deletes = NONE, deletePrefixes = NONE, bumps = NONE } = change;
  return checks.length + puts.length + deletes.length + deletePrefixes.length + bumps.length;
}

/** The few inode numbers that one call's change touches or checks. */
export function numbersOf({ checks, puts = NONE, deletes = NONE, deletePrefixes = NONE, bumps = NONE }: Change): number[] {
  const numbers: number[] = [];
  for (const { key } of puts) addNumber(numbers, inodeOfKey(key));
  for (const key of deletes) addNumber(numbers, inodeOfKey(key));
  for (const prefix of deletePrefixes) addNumber(numbers, inodeOfKey(prefix));
  for (const { ino } of bumps) addNumber(numbers, ino);
  for (const check of checks)
    addNumber(numbers, check.kind === "bumps" ? check.ino : inodeOfKey(check.kind === "empty" ? check.prefix : check.key));
  return numbers;
}

function addNumber(numbers: number[], number: number): void {
  // 0: a record of the session, such as that of a deleted file which is open.
  if (number !== 0 && !numbers.includes(number)) numbers.push(number);
}

/** The bytes of the records that a change puts, and the number of chunks that they reference. */
export function weightOf({ puts = NONE }: Change): { bytes: number; chunks: number } {
  const weight = { bytes: 0, chunks: 0 };
  for (const { plaintext, chunks } of puts) {
    weight.bytes += plaintext.length;
    weight.chunks += chunks.length;
  }
  return weight;
}

/** Whether a change may replace or delete records that reference chunks. */
export function touchesContent({ puts = NONE, deletes = NONE, deletePrefixes = NONE }: Change): boolean {
  return deletePrefixes.length > 0 || deletes.some(isRegionKey) || puts.some(({ key }) => isRegionKey(key));
}

/** Whether a change deletes records and adds no name: an unlink, an rmdir or a truncate, but not a rename. */
export function isDeletion({ puts = NONE, deletes = NONE, deletePrefixes = NONE }: Change): boolean {
  return deletes.length + deletePrefixes.length > 0 && !puts.some(({ key }) => key[0] === KEY_KIND_DENTRY);
}

/** Inode numbers that a change creates. */
export function createdBy(change: Change): number[] {
  const { checks, leases = [] } = change;
  return leases.filter((number) =>
    checks.some((check) => check.kind === "absent" && isAttrKey(check.key) && inodeOfKey(check.key) === number),
  );
}

/** Inode numbers that a change removes, with all records. */
export function removedBy({ deletePrefixes = [] }: Change): number[] {
  return deletePrefixes.filter(isInodePrefix).map(inodeOfKey);
}

/** The inode whose entry with this key an unlink, rmdir or rename removes. */
function formerLinkOf(change: Change, key: Uint8Array): number {
  const { puts = NONE, deletes = NONE } = change;
  const renamed = puts.find((put) => put.key[0] === KEY_KIND_DENTRY)?.link;
  if (renamed !== undefined && deletes.some((deleted) => Buffer.compare(deleted, key) === 0)) return renamed;
  const unlinked = puts.find((put) => isAttrKey(put.key) && inodeOfKey(put.key) !== renamed);
  return unlinked === undefined ? (removedBy(change)[0] ?? 0) : inodeOfKey(unlinked.key);
}

/** One record of a batch. */
interface BufferedRecord {
  readonly key: Uint8Array;
  /** The record's precondition, or null if it has none. */
  check: Check | null;
  /** The batch's action on the record, or null if it stays unchanged. */
  action: PlainPut | "delete" | null;
  /** The inode that a directory entry referred to before the batch, or 0 if the record is no such entry. */
  formerLink: number;
}

/** A batch's changes to one inode: its own records, and a directory's entries. */
interface BufferedInode {
  /** The inode's records, by nameOf their keys. */
  readonly records: Map<string, BufferedRecord>;
  /** Key prefixes whose records from before the batch are deleted. */
  gone: Uint8Array[];
  bumps: Bump[];
  /** See ChangedFile. undefined: no byte changes. */
  changed?: ByteRange[] | null;
}

/** A map key for a record of one inode. Half of all keys are attribute keys, which need no string allocation. */
function nameOf(key: Uint8Array): string {
  return isAttrKey(key) ? ATTRIBUTES : byteText(key);
}

function startsWith(key: Uint8Array, prefix: Uint8Array): boolean {
  for (let i = 0; i < prefix.length; i++) if (key[i] !== prefix[i]) return false;
  return true;
}

function isGone({ gone }: BufferedInode, key: Uint8Array): boolean {
  return gone.length > 0 && gone.some((prefix) => startsWith(key, prefix));
}

function isPut(action: BufferedRecord["action"]): action is PlainPut {
  return action !== null && action !== "delete";
}

export class BufferedChange {
  readonly #inodes = new Map<number, BufferedInode>();
  readonly #leases = new Set<number>();
  readonly #onlyAppended = new Set<number>();
  /** Inodes that the batch has touched. */
  readonly numbers = new Set<number>();
  /** The plaintext size of the records that the batch puts. */
  bytes = 0;
  /** The number of items in the batch's commit. */
  items = 0;

  /** The batch's action on a record; undefined: none. */
  find(key: Uint8Array): "put" | "deleted" | undefined {
    const inode = this.#inodes.get(inodeOfKey(key));
    if (inode === undefined) return undefined;
    const action = inode.records.get(nameOf(key))?.action ?? null;
    if (isPut(action)) return "put";
    return action !== null || isGone(inode, key) ? "deleted" : undefined;
  }

  /** The keys with this prefix that the batch puts. */
  *putsBelow(prefix: Uint8Array): Generator<Uint8Array> {
    for (const { key, action } of this.#inodes.get(inodeOfKey(prefix))?.records.values() ?? NONE)
      if (isPut(action) && startsWith(key, prefix)) yield key;
  }

  hasSpaceFor(change: Change): boolean {
    return this.items + itemsOf(change) <= COMMIT_ITEMS_MAX;
  }

  /** The caller has verified the change's checks. */
  add(change: Change, numbers = numbersOf(change)): void {
    const { checks, deletePrefixes = NONE, deletes = NONE, puts = NONE, bumps = NONE, leases = NONE } = change;
    for (const check of checks) this.#addCheck(check, change);
    for (const prefix of deletePrefixes) this.#removeAll(prefix);
    for (const key of deletes) this.#remove(key);
    for (const put of puts) this.#setAction(this.#record(put.key), put);
    for (const bump of bumps) this.#inode(bump.ino).bumps.push(bump);
    this.items += bumps.length;
    for (const file of changedFilesOf(change)) this.#addChanged(file);
    for (const number of leases) this.#leases.add(number);
    for (const number of numbers) {
      if (change.isAppend !== true) this.#onlyAppended.delete(number);
      else if (!this.numbers.has(number)) this.#onlyAppended.add(number);
      this.numbers.add(number);
    }
  }

  #addChanged({ ino, ranges }: ChangedFile): void {
    const inode = this.#inode(ino);
    // No other mount can have late writes in a new file.
    if (inode.changed === null || inode.records.get(ATTRIBUTES)?.check?.kind === "absent") return;
    inode.changed ??= [];
    if (ranges === null) inode.changed = null;
    else pushAll(inode.changed, ranges);
  }

  /** The files that existed before the batch, and whose bytes it changes. */
  get changed(): ChangedFile[] {
    return [...this.#inodes].flatMap(([ino, { changed }]) => (changed === undefined ? [] : { ino, ranges: changed }));
  }

  /** Whether all changes of the inode are O_APPEND writes. */
  isOnlyAppended(number: number): boolean {
    return this.#onlyAppended.has(number);
  }

  /** The directory entries that the batch removes or replaces, each with its former inode. */
  *formerLinks(): Generator<[key: Uint8Array, number: number]> {
    for (const { records } of this.#inodes.values())
      for (const { key, action, formerLink } of records.values()) if (formerLink !== 0 && action !== null) yield [key, formerLink];
  }

  #inode(number: number): BufferedInode {
    return this.#inodes.getOrInsertComputed(number, () => ({ records: new Map(), gone: NONE, bumps: [] }));
  }

  #record(key: Uint8Array, { records } = this.#inode(inodeOfKey(key))): BufferedRecord {
    const name = nameOf(key);
    return records.getOrInsertComputed(name, () => ({ key, check: null, action: null, formerLink: 0 }));
  }

  #setAction(record: BufferedRecord, action: BufferedRecord["action"]): void {
    if (record.action !== null) this.items--;
    if (isPut(record.action)) this.bytes -= record.action.plaintext.length;
    record.action = action;
    if (action !== null) this.items++;
    if (isPut(action)) this.bytes += action.plaintext.length;
  }

  #addCheck(check: Check, change: Change): void {
    const key = keyOf(check);
    if (key === null) return;
    const inode = this.#inode(inodeOfKey(key));
    const record = this.#record(key, inode);
    if (record.action !== null || isGone(inode, key)) return;
    if (record.check === null) this.items++;
    if (check.kind === "version" && key[0] === KEY_KIND_DENTRY) record.formerLink = formerLinkOf(change, key);
    if (record.check === null || (record.check.kind === "present" && check.kind === "version")) record.check = check;
  }

  #remove(key: Uint8Array): void {
    const record = this.#record(key);
    if (isPut(record.action) && record.check?.kind === "absent") this.#neverWas(record);
    else this.#setAction(record, "delete");
  }

  /** Cancels a record that this batch created under an "absent" check. */
  #neverWas(record: BufferedRecord): void {
    this.#setAction(record, null);
    record.check = null;
    this.items--;
  }

  /** Deletes all records and counters of an inode, or its records of one kind, such as regions. */
  #removeAll(prefix: Uint8Array): void {
    const number = inodeOfKey(prefix);
    const inode = this.#inode(number);
    for (const record of inode.records.values()) if (startsWith(record.key, prefix)) this.#setAction(record, null);
    const attributes = inode.records.get(ATTRIBUTES);
    const isCreatedHere = attributes?.check?.kind === "absent";
    if (!isCreatedHere && !isGone(inode, prefix)) {
      inode.gone = [...inode.gone, prefix];
      this.items++;
    }
    if (!isInodePrefix(prefix)) return;
    this.items -= inode.bumps.length;
    inode.bumps = [];
    if (!isCreatedHere) return;
    this.#neverWas(attributes);
    this.#leases.delete(number);
  }

  toChange(): Change {
    const change = { ...emptyChange(), leases: [...this.#leases], changed: this.changed };
    for (const { records, gone, bumps } of this.#inodes.values()) {
      for (const { key, check, action } of records.values()) {
        if (check !== null) change.checks.push(check);
        if (action === "delete") change.deletes.push(key);
        else if (action !== null) change.puts.push(action);
      }
      for (const prefix of gone) change.deletePrefixes.push(prefix);
      for (const bump of bumps) change.bumps.push(bump);
    }
    return change;
  }
}
