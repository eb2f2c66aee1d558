/** The messages of `kiseki run`. Standard output belongs to its command. */
import { printable } from "#common/process/printable.ts";

export function say(message: string): void {
  process.stderr.write(`kiseki: ${printable(message)}\n`);
}
