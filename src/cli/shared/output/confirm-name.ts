/** Confirms a destructive command: the user must type the object's name on the terminal. */

import { openSync, readSync, writeSync } from "node:fs";
import { closing } from "#common/closing.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";

const LINE_MAX_BYTES = 1_024;

interface Words {
  /** The consequence, and the prompt. */
  readonly warning: string;
  readonly noTerminal: string;
  readonly refusal: string;
}

/** @throws CommandError unless the name was typed */
export function confirmName(name: string, { warning, noTerminal, refusal }: Words): void {
  let terminal: number;
  try {
    terminal = openSync("/dev/tty", "r+");
  } catch (cause) {
    throw new CommandError(ExitStatus.usage, noTerminal, { cause });
  }
  using _terminal = closing(terminal);
  writeSync(terminal, warning);
  const typed = Buffer.alloc(LINE_MAX_BYTES);
  const length = readSync(terminal, typed, 0, typed.length, null);
  if (typed.toString("utf8", 0, length).trim() === name) return;
  throw new CommandError(ExitStatus.failure, refusal);
}
