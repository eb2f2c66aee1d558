/** The --out of a command that creates one file. "-" is standard output, and the command's report then goes to standard error. */
import { fstatSync, fsyncSync, writeFileSync } from "node:fs";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";

export const STANDARD_OUTPUT = "-";
const OUTPUT_FD = 1;

/** A file is new, private, and durable when this resolves. @throws CommandError; the system's error for a named file */
export async function writeOut(out: string, content: string | Uint8Array): Promise<void> {
  if (out !== STANDARD_OUTPUT) return writeFileSync(out, content, { mode: 0o600, flag: "wx", flush: true });
  try {
    await Bun.write(Bun.stdout, content);
    if (fstatSync(OUTPUT_FD).isFile()) fsyncSync(OUTPUT_FD);
  } catch (error) {
    throw new CommandError(ExitStatus.failure, `standard output: ${messageOf(error)}; give --out FILE`, { cause: error });
  }
}

/** Prints on the stream that does not carry the file. */
export function reportOut(out: string, text: string): void {
  (out === STANDARD_OUTPUT ? process.stderr : process.stdout).write(text);
}

/** The output's name in a message. `placeholder` stands for standard output, such as FILE in a suggested command. */
export function nameOfOut(out: string, placeholder = "standard output"): string {
  return out === STANDARD_OUTPUT ? placeholder : out;
}
