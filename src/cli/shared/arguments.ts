/** Guards against misreading the command line: invalid UTF-8, and repeated options. */
import { readFileSync } from "node:fs";
import type { Command } from "commander";
import { usageError } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import { pathText } from "#common/protocol/codec/path-text.ts";

/** The arguments after the binary's name, in path-text.ts's encoding. The runtime replaces invalid bytes by U+FFFD, but /proc has them. */
export function exactArguments(): string[] {
  const lossy = process.argv.slice(2);
  if (!lossy.some((argument) => argument.includes("\ufffd"))) return lossy;
  return pathText(readFileSync("/proc/self/cmdline"))
    .split("\0")
    .slice(-lossy.length - 1, -1);
}

/** kiseki's own files and mountpoints need UTF-8 names. Anything else would silently become another name. @throws CommandError */
export function requireUtf8(text: string, option?: string): void {
  if (text.isWellFormed()) return;
  const given = option === undefined ? text : `${option} ${text}`;
  throw usageError(`${given}: not valid UTF-8; only files inside a mount can have such names, so choose another`);
}

/** Whether an argument looks like USER:PASSWORD@HOST, with or without a scheme, or etcdctl's NAME:PASSWORD. */
function mayHoldPassword(flag: string, text: string): boolean {
  return flag === "--etcd-user" ? text.includes(":") : /:.*@/s.test(text);
}

/** Options with the placeholder <path> name files inside a mount; all others must be UTF-8. */
export function guardOptions(command: Command): void {
  for (const option of command.options.filter(({ required, optional }) => required || optional)) {
    const flag = option.long ?? option.short ?? "";
    let before: string | null = null;
    command.on(`option:${option.name()}`, (text: string | null) => {
      if (text === null) return;
      if (!option.flags.endsWith("<path>")) requireUtf8(text, flag);
      // The last value wins, and scripts override defaults that way. Repeatable options hold an array.
      if (before !== null && before !== text && !Array.isArray(command.getOptionValue(option.attributeName()))) {
        const isSecret = mayHoldPassword(flag, text) || mayHoldPassword(flag, before);
        const used = isSecret ? "the last" : `${printable(text)}, not ${printable(before)}`;
        process.stderr.write(`kiseki: warning: ${flag} takes one value: using ${used}\n`);
      }
      before = text;
    });
  }
  for (const child of command.commands) guardOptions(child);
}
