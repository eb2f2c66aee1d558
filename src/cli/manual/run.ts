/** Implements `kiseki man` and `kiseki complete-words`. */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Command } from "commander";
import { usageError } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import { readMounts } from "#common/process/system/mountinfo.ts";
import { completeWords } from "./complete.ts";
import { manPages } from "./man-page.ts";

/** Shows the page with man(1) on a terminal, and otherwise prints its source. @throws CommandError */
export async function manCommand(program: Command, name: string | undefined, out: string | undefined): Promise<void> {
  const pages = manPages(program);
  if (out !== undefined) {
    mkdirSync(out, { recursive: true });
    for (const { file, text } of pages) writeFileSync(join(out, file), text);
    process.stdout.write(`kiseki: wrote ${pages.length} manual pages to ${printable(out)}\n`);
    return;
  }
  const page = pages.find(({ file }) => file === (name === undefined ? "kiseki.1" : `kiseki-${name}.1`) || file === `${name}.8`);
  if (page === undefined) throw usageError(`no command ${name}; see: kiseki --help`);
  if (!process.stdout.isTTY || Bun.which("man") === null) {
    process.stdout.write(page.text);
    return;
  }
  const man = Bun.spawn(["man", "-l", "-"], { stdin: new Blob([page.text]), stdout: "inherit", stderr: "inherit" });
  await man.exited;
}

export function completeWordsCommand(program: Command): void {
  // Use the raw arguments, because commander would parse the options among them.
  const words = process.argv.slice(process.argv.indexOf("--") + 1);
  const mountpoints = (): string[] => readMounts().flatMap(({ type, mountpoint }) => (type === "fuse.kiseki" ? [mountpoint] : []));
  const { candidates, more } = completeWords(program, words, mountpoints);
  for (const { word, description } of candidates) process.stdout.write(`${word}\t${description}\n`);
  process.stdout.write(`:${more}\n`);
}
