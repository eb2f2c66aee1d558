/** The words of the shared memory through which the supervisor passes sync(2) to the mount process. */
import { writeSync } from "node:fs";
import { SYNC_WORDS_AT } from "../descriptors.ts";
import { headerWord } from "../memory-header.ts";
import { DetachedFilesystem } from "./detached-filesystem.ts";

const WORD_BYTES = 4;

/** The comments name the process that writes each word. */
const WORDS = [
  // Mount process: 1 if the supervisor is to keep a detached filesystem.
  "isWanted",
  // Supervisor: its pid, once it has tried to create that filesystem.
  "server",
  // Both: the result of the last createFilesystem().
  "errno",
  // Supervisor: the number of the last flush that it has asked for, with SYNC_SIGNAL.
  "asked",
  // Mount process: the number of the last flush that has ended, and a counter that advances while one runs.
  "ended",
  "heartbeats",
] as const;
type Word = (typeof WORDS)[number];

/** A process without a handler ignores this signal. */
export const SYNC_SIGNAL = "SIGURG";

export class SyncWords {
  readonly #memory: number;

  /** `memory` is the descriptor of the mount's shared memory. */
  constructor(memory: number) {
    this.#memory = memory;
  }

  get(word: Word): number {
    return headerWord(this.#memory, offsetOf(word));
  }

  set(word: Word, value: number): void {
    writeSync(this.#memory, Uint32Array.of(value), 0, WORD_BYTES, offsetOf(word));
  }

  /** Returns null after a failure, which it records for `kiseki status`. */
  createFilesystem(): DetachedFilesystem | null {
    try {
      const filesystem = new DetachedFilesystem();
      this.set("errno", 0);
      return filesystem;
    } catch (error) {
      // node:fs negates the number, and LibcError does not.
      this.set("errno", Math.abs((error as { errno: number }).errno));
      return null;
    }
  }
}

function offsetOf(word: Word): number {
  return SYNC_WORDS_AT + WORD_BYTES * WORDS.indexOf(word);
}
