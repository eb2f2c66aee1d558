/**
 * The header of a mount's shared memory (descriptors.ts), through its descriptor. A holder reads it for mounts of any release, so its
 * layout cannot change. All functions throw the system's errors.
 */
import { closeSync, fstatSync, openSync, readSync, writeSync } from "node:fs";
import { HIDDEN, isRunning, startTicksOf } from "#common/process/system/start-ticks.ts";
import { SEEK_DATA, SEEK_HOLE } from "#ffi/libc/constants.ts";
import { seek, tryLock } from "#ffi/libc/flock.ts";
import { END, IS_OVER_AT, LISTENER_AT, PROCESS_AT } from "./descriptors.ts";

/** The pid in 32 bits, then the start time in 48. */
const PROCESS_BYTES = 10;
const TICKS = { at: 4, bytes: 6 };
/** The size of one write, when the memory is overwritten. */
const ZEROS_BYTES = 1 << 20;

export function headerWord(memory: number, at: number): number {
  const word = Buffer.alloc(4);
  readSync(memory, word, 0, word.length, at);
  return word.readUInt32LE();
}

/** The mount has ended, or has moved to other memory in a live upgrade. */
export function isOver(memory: number): boolean {
  return headerWord(memory, IS_OVER_AT) !== END.none;
}

/** Records the mount process, from its start on. */
export function noteProcess(memory: number, pid: number): void {
  const note = Buffer.alloc(PROCESS_BYTES);
  note.writeUInt32LE(pid);
  note.writeUIntLE(Number(startTicksOf(pid)), TICKS.at, TICKS.bytes);
  writeSync(memory, note, 0, note.length, PROCESS_AT);
}

/** The pid of the mount process. null: it is dead. */
function runningProcess(memory: number): number | null {
  const note = Buffer.alloc(PROCESS_BYTES);
  readSync(memory, note, 0, note.length, PROCESS_AT);
  const [pid, ticks] = [note.readUInt32LE(), note.readUIntLE(TICKS.at, TICKS.bytes)];
  return isRunning({ pid, startTicks: ticks === 0 ? HIDDEN : String(ticks) }) ? pid : null;
}

/** The mount process has finished starting, and is alive. */
export function isServed(memory: number): boolean {
  return runningProcess(memory) === headerWord(memory, LISTENER_AT);
}

/**
 * Takes the lock that entitles a supervisor to start mount processes, until the returned descriptor is closed. null: another process has it.
 * Copies of `memory` would share a lock, so the file is opened again.
 */
export function lockAsSupervisor(memory: number): number | null {
  const own = openSync(`/proc/self/fd/${memory}`, "r");
  if (tryLock(own)) return own;
  closeSync(own);
  return null;
}

/** The mount has not ended, but has neither a process nor a supervisor. */
export function isAbandoned(memory: number): boolean {
  if (isOver(memory) || runningProcess(memory) !== null) return false;
  const lock = lockAsSupervisor(memory);
  if (lock !== null) closeSync(lock);
  return lock !== null;
}

/** Ends a mount that has no process: overwrites its keys and buffered changes, and lets a holder close it. */
export function discardMemory(memory: number): void {
  const zeros = Buffer.alloc(ZEROS_BYTES);
  const { size } = fstatSync(memory);
  writeSync(memory, Buffer.of(END.failed), 0, 1, IS_OVER_AT);
  // Skip the holes: a write would allocate them.
  for (let at = seek(memory, LISTENER_AT, SEEK_DATA); at >= 0 && at < size; at = seek(memory, at, SEEK_DATA)) {
    const end = Math.min(size, seek(memory, at, SEEK_HOLE));
    at += writeSync(memory, zeros, 0, Math.min(zeros.length, end - at), at);
  }
}
