/** A command's messages. They go to standard error, because standard output belongs to its result, or to the command that it runs. */
import { printable } from "#common/process/printable.ts";

export function say(message: string): void {
  process.stderr.write(`kiseki: ${printable(message)}\n`);
}

export function warn(message: string): void {
  say(`warning: ${message}`);
}
