/**
 * DIR/pki/revoked, a log of revocations (revocation-lines.ts). Commands and the node append to it, and a running node reads what they add.
 * A node refuses to start with a malformed line, and a running node reports it. Corrupt and lost lines return from revoked-copy.ts.
 */

import { appendFileSync, fstatSync, fsyncSync, futimesSync, openSync, readFileSync, readSync, statSync, writeSync } from "node:fs";
import { join } from "node:path";
import { crc32 } from "node:zlib";
import { closing } from "#common/closing.ts";
import { type FileFormat, loadFile, ReloadedFile } from "#common/config/reloaded-file.ts";
import { decodeText } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";
import { decodeUtf16 } from "#common/process/byte-order-mark.ts";
import { openOwned } from "#common/process/owned-file.ts";
import { replaceFileSync, syncPath } from "#common/process/replace-file.ts";
import { MIB } from "#common/protocol/limits.ts";
import { tryLock } from "#ffi/libc/flock.ts";
import { Cutoffs } from "./cutoff.ts";
import {
  expiryOf,
  horizonLine,
  horizonOf,
  isSuperseded,
  type ParsedRevocations,
  parseRevocations,
  type Revocations,
  textOfLines,
} from "./revocation-lines.ts";
import { type Comparison, compare, completes, isEdited, isFalseMark, marksOf, readCopy, writeCopy } from "./revoked-copy.ts";

export const REVOKED_FILE = "revoked";
/** A file of this size holds at least two million revocations. */
const FILE_MAX_BYTES = 256 * MIB;
/** A node holds the lock while it rewrites the file. A suspended process must not block a command forever. */
const LOCK_TIMEOUT_MS = 30_000;
const LOCK_POLL_MS = 20;
const NEWLINE = 0x0a;
/** A script that has written a part of a line within this time may still write the rest. Later, an editor has omitted the newline. */
const WRITER_PAUSE_MAX_MS = 60_000;
/** An append reads this much of the file's end, which is more than any line that a script writes. */
const END_BYTES = 4_096;
const COMMENTS = /^#.*/gm;

interface Listed extends ParsedRevocations {
  readonly text: string;
}

const listedIn = (text: string, firstLine?: number): Listed => ({ ...parseRevocations(text, firstLine), text });

const FORMAT: FileFormat<Listed> = {
  absent: listedIn(""),
  maxBytes: FILE_MAX_BYTES,
  read: (path) => readFileSync(path),
  parse: (bytes) => listedIn(decodeText(bytes)),
};

/** Appends lines durably. It keeps the encoding that an editor has given the file. @throws Error, one line; the system's error */
function append(directory: string, lines: Iterable<string>): void {
  const path = join(directory, REVOKED_FILE);
  using file = closing(openOwned(path, "a"));
  // A descriptor that appends ignores positions.
  using inPlace = closing(openOwned(path, "r+"));
  const first = Buffer.alloc(2);
  readSync(inPlace.fd, first, 0, first.length, 0);
  const isWide = decodeUtf16(first) !== null;
  const encode = (text: string): Buffer => {
    const bytes = Buffer.from(text, isWide ? "utf16le" : "utf8");
    return isWide && first[0] === 0xfe ? bytes.swap16() : bytes;
  };
  const [newline, text] = [encode("\n"), encode(textOfLines(lines))];
  const { size, atime, mtime } = fstatSync(file.fd);
  const end = Buffer.alloc(Math.min(size, END_BYTES));
  readSync(inPlace.fd, end, 0, end.length, size - end.length);
  // An editor, a full disk or a script may have left the last line unfinished. A script's line moves to the end, where its rest will follow.
  const isUnfinished = size > 0 && !newline.equals(end.subarray(-newline.length));
  const last = end.subarray(end.lastIndexOf(NEWLINE) + 1);
  const isMoved = isUnfinished && !isWide && last.length < END_BYTES && Date.now() - mtime.getTime() < WRITER_PAUSE_MAX_MS;
  const added = Buffer.concat([...(isUnfinished ? [newline] : []), text, ...(isMoved ? [last] : [])]);
  if (size + added.length > FILE_MAX_BYTES)
    throw new Error(`${path}: would become larger than ${FILE_MAX_BYTES} bytes; delete the lines of expired certificates`);
  appendFileSync(file.fd, added);
  if (isMoved) {
    writeSync(inPlace.fd, "#".repeat(last.length), size - last.length);
    // The time stays the other writer's, so that its pause can expire.
    futimesSync(file.fd, atime, mtime);
  }
  fsyncSync(file.fd);
  if (size === 0) syncPath(directory);
}

/** Excludes other commands from a pki directory, and its node's rewriting of the revocations. @throws Error */
export function lockPki(directory: string): Disposable {
  const lock = closing(openSync(directory, "r"));
  for (const deadline = performance.now() + LOCK_TIMEOUT_MS; !tryLock(lock.fd); Bun.sleepSync(LOCK_POLL_MS)) {
    if (performance.now() <= deadline) continue;
    lock[Symbol.dispose]();
    throw new Error(`${directory}: locked by another process; try again`);
  }
  return lock;
}

/** Adds the lines that the file lacks, whether or not a node runs. Durable when it returns. @returns their names @throws Error */
export function appendRevoked(directory: string, lines: Revocations): string[] {
  using _lock = lockPki(directory);
  const { lines: before, lost } = compareWithCopy(directory);
  const added = new Map(lines.entries().filter(([name]) => !before.has(name)));
  if (added.size === 0) return [];
  append(directory, [...lost.values(), ...added.values()]);
  writeCopy(join(directory, REVOKED_FILE), [...before.values(), ...added.values()], "replace");
  return [...added.keys()];
}

function compareWithCopy(directory: string): Comparison {
  const path = join(directory, REVOKED_FILE);
  // The copy is read first, because it is written last.
  const known = readCopy(path);
  const { lines, text, malformed } = load(directory, FORMAT);
  return compare(known, lines, text, malformed === null && isEdited(path));
}

/** The valid lines of the file, and those that it has lost. @throws Error */
export function readRevoked(directory: string): Revocations {
  return compareWithCopy(directory).lines;
}

/** Parses only the comments, because each new grant needs the cutoffs, and the file may be long. @throws Error */
export function readCutoffs(directory: string): Cutoffs {
  const known = readCopy(join(directory, REVOKED_FILE), COMMENTS);
  const { lines, text } = load(directory, { ...FORMAT, parse: (bytes) => listedIn(textOfLines(decodeText(bytes).match(COMMENTS) ?? [])) });
  return new Cutoffs(compare(known, lines, text, false).lines.values());
}

/** Returns a test of whether a tenant's own certificate, or an issuer's, is revoked. @throws Error */
export function readRevocationTest(directory: string): (tenant: string, serial: string) => boolean {
  const lines = readRevoked(directory);
  const cutoffs = new Cutoffs(lines.values());
  return (tenant, serial) => lines.has(serial) || cutoffs.covers(tenant, serial);
}

function load<T>(directory: string, format: FileFormat<T>): T {
  const path = join(directory, REVOKED_FILE);
  try {
    return loadFile(path, format);
  } catch (error) {
    throw new Error(`${path}: ${messageOf(error)}`, { cause: error });
  }
}

/** The start of the file that has been parsed: whole and valid lines. */
const NOTHING_PARSED = { bytes: 0, lines: 0, checksum: 0 };

/** A running node's revocations. */
export class RevokedList {
  readonly #subscribers: ((name: string) => void)[] = [];
  readonly #directory: string;
  readonly #path: string;
  readonly #isShared: boolean;
  readonly #onLost: (names: string[]) => void;
  readonly #file: ReloadedFile<Listed>;
  readonly #lines = new Map<string, string>();
  /** The lines that the copy lacks; null: the copy must be replaced. */
  #uncopied: string[] | null = [];
  /** The revocations that are in force, but not in the file yet. */
  readonly #unwritten = new Map<string, string>();
  #writeFailure: string | null = null;
  #parsed = NOTHING_PARSED;
  /** The last read covered only the lines that were appended. */
  #isTail = false;
  #horizonMs = 0;
  readonly #cutoffs = new Cutoffs();
  #changes = 0;

  /**
   * `isShared` says that a cluster has the revocations too, so a line that is deleted from the file returns.
   * `onLost` gets the names of the revocations that return because the file is corrupt.
   * @throws Error if any line is invalid
   */
  constructor(directory: string, isShared = false, onLost: (names: string[]) => void = () => undefined) {
    const path = join(directory, REVOKED_FILE);
    this.#directory = directory;
    this.#path = path;
    this.#isShared = isShared;
    this.#onLost = onLost;
    for (const [name, line] of readCopy(path)) this.#enforce(name, line);
    this.#file = new ReloadedFile(path, { ...FORMAT, parse: (bytes) => this.#parse(bytes) });
    this.refresh();
    if (this.#readFailure !== null) throw new Error(`${path}: ${this.#readFailure}`);
  }

  /** From now on, calls `onAdded` with the name of each line that is new to this node. */
  subscribe(onAdded: (name: string) => void): void {
    this.#subscribers.push(onAdded);
  }

  has(serial: string): boolean {
    return this.#lines.has(serial.toLowerCase());
  }

  get lines(): Revocations {
    return this.#lines;
  }

  /** Grants that expire up to this time are invalid, whatever the clock says. */
  get horizonMs(): number {
    return this.#horizonMs;
  }

  get cutoffs(): Cutoffs {
    return this.#cutoffs;
  }

  /** A counter that grows with every change. */
  get changes(): number {
    return this.#changes;
  }

  get #readFailure(): string | null {
    return this.#file.failure ?? this.#file.value?.malformed ?? null;
  }

  /** The problem that kiseki status shows, or null if the file and the revocations in force are the same. */
  get problem(): string | null {
    if (this.#readFailure !== null) return `pki/revoked can't be read in full, so earlier revocations stay in force: ${this.#readFailure}`;
    return this.#writeFailure === null
      ? null
      : `pki/revoked can't be written, so its newest revocations are only in memory: ${this.#writeFailure}`;
  }

  /** Only new lines are parsed while the file merely grows. */
  #parse(bytes: Uint8Array): Listed {
    const before = this.#parsed;
    const isTail = before.bytes > 0 && bytes.length >= before.bytes && crc32(bytes.subarray(0, before.bytes)) === before.checksum;
    const start = isTail ? before : NOTHING_PARSED;
    const rest = bytes.subarray(start.bytes);
    const text = decodeText(rest);
    const parsed = listedIn(text, start.lines + 1);
    const isWhole = parsed.malformed === null && rest.at(-1) === NEWLINE && decodeUtf16(rest.subarray(0, 2)) === null;
    const lines = start.lines + text.split("\n").length - 1;
    this.#parsed = isWhole ? { bytes: bytes.length, lines, checksum: crc32(rest, start.checksum) } : start;
    this.#isTail = isTail;
    return parsed;
  }

  /** Reads the file if it has changed, and returns whether it had. Repeats a failed write. */
  refresh(): boolean {
    const isChanged = this.#file.refresh();
    const { value, failure } = this.#file;
    if (isChanged && value !== null && failure === null) {
      if (value === FORMAT.absent) [this.#parsed, this.#isTail] = [NOTHING_PARSED, false];
      for (const [name, line] of this.#isTail ? value.lines : this.#compare(value)) {
        if (!this.#enforce(name, line) && !completes(line, this.#lines.get(name) ?? line)) continue;
        this.#lines.set(name, line);
        this.#uncopied?.push(line);
      }
    }
    this.#write();
    return isChanged;
  }

  /** Handles a file that has not merely grown. @returns the lines that are in force */
  #compare({ lines: found, text, malformed }: Listed): Revocations {
    const written = new Map(this.#lines.entries().filter(([name]) => !this.#unwritten.has(name)));
    const { lines, lost, deleted } = compare(written, found, text, malformed === null && isEdited(this.#path));
    for (const [name, line] of this.#isShared ? [...lost, ...deleted] : lost) this.#unwritten.set(name, line);
    for (const name of written.keys()) if (!lines.has(name) && !this.#unwritten.has(name)) this.#lines.delete(name);
    if (lost.size > 0) this.#onLost([...lost.keys()]);
    if (written.size + found.size > 0) this.#uncopied = null;
    this.#changes++;
    return lines;
  }

  /** Returns whether the line is new. */
  #enforce(name: string, line: string): boolean {
    if (this.#lines.has(name)) return false;
    this.#lines.set(name, line);
    this.#cutoffs.add(line);
    this.#horizonMs = Math.max(this.#horizonMs, horizonOf(line));
    this.#changes++;
    for (const onAdded of this.#subscribers) onAdded(name);
    return true;
  }

  /** The lines are in force at once, even if the disk refuses them. @returns why they are not durable, or null */
  add(lines: Revocations): string | null {
    for (const [name, line] of lines) if (this.#enforce(name, line)) this.#unwritten.set(name, line);
    this.#write();
    return this.#writeFailure;
  }

  #write(): void {
    try {
      // Without the lock: only this thread rewrites the file.
      if (this.#unwritten.size > 0) append(this.#directory, this.#unwritten.values());
      for (const line of this.#unwritten.values()) this.#uncopied?.push(line);
      this.#unwritten.clear();
      this.#writeFailure = null;
    } catch (error) {
      this.#writeFailure = messageOf(error);
      return;
    }
    if (this.#uncopied?.length === 0) return;
    const isCopied = writeCopy(this.#path, this.#uncopied ?? this.#lines.values(), this.#uncopied === null ? "replace" : "append");
    this.#uncopied = isCopied ? [] : null;
  }

  /** Moves the horizon past the revoked grants that expired up to `expiredMs`. @returns the names of the lines that it supersedes */
  advanceHorizon(expiredMs: number): string[] {
    let horizonMs = this.#horizonMs;
    for (const line of this.#lines.values()) if (expiryOf(line) <= expiredMs) horizonMs = Math.max(horizonMs, expiryOf(line));
    if (horizonMs > this.#horizonMs) this.add(parseRevocations(horizonLine(horizonMs)).lines);
    return [...this.#lines].flatMap(([name, line]) => (isSuperseded(line, horizonMs) ? name : []));
  }

  /** Deletes the superseded lines, unless the file has a problem or a command is appending to it. @throws the system's error */
  prune(): void {
    using lock = closing(openSync(this.#directory, "r"));
    if (!tryLock(lock.fd)) return;
    this.refresh();
    if (this.problem !== null) return;
    const path = this.#path;
    const before = readFileSync(path);
    const marks = marksOf(this.#lines);
    const isCurrent = (line: string): boolean => !isSuperseded(line, this.#horizonMs) && !isFalseMark(line, marks);
    // Editors take no lock.
    const onlyIf = (): boolean => statSync(path).size === before.length;
    if (!replaceFileSync(path, decodeText(before).split("\n").filter(isCurrent).join("\n"), { mode: "owned", onlyIf })) return;
    for (const [name, line] of this.#lines) if (!isCurrent(line)) this.#lines.delete(name);
    this.#changes++;
    // A newer copy shows that no operator has deleted whatever else the file now lacks.
    this.#uncopied = null;
    this.#write();
  }
}
