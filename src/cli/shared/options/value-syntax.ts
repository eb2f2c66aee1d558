/** Gives the options and arguments of every command the common syntax of paths and enumerations, so that no command can forget it. */
import type { Argument, Command, Option } from "commander";
import { expandHome } from "#common/config/syntax/accounts.ts";
import { parseWord } from "#common/config/syntax/words.ts";
import { usageError } from "#common/process/failure.ts";
import { requireResolvable } from "#common/process/lifecycle/working-directory.ts";
import { STANDARD_ERROR } from "#common/process/standard-error.ts";

/** Placeholders that stand for a path on this machine. */
const PATH_PLACEHOLDER = /^(?:file|dir|path|place|mountpoint)$/i;

/** A <path> may lie in a mount, where any name is data. */
const OWN_FILE_PLACEHOLDER = /^(?:file|dir|place)$/i;
/** The files for which "-" is a standard stream. */
const STREAM_OPTIONS = ["--out", "--log-file", "--exclude-from", "--files-from", "--from-file"];

/** "-" never names a file. @throws CommandError */
function pathOf(text: string, target: Option | Argument, placeholder: string): string {
  const path = expandHome(text);
  requireResolvable(path);
  if (text !== "-" || !OWN_FILE_PLACEHOLDER.test(placeholder)) return path;
  const label = "flags" in target ? `--${target.name()}` : placeholder;
  if (placeholder.toLowerCase() === "file" && STREAM_OPTIONS.includes(label)) return label === "--log-file" ? STANDARD_ERROR : text;
  throw usageError(`${label} -: this cannot be standard input or output; give a path, or ./- for that name`);
}

function normalize(target: Option | Argument, placeholder: string): void {
  const { argChoices } = target;
  if (argChoices === undefined && !PATH_PLACEHOLDER.test(placeholder)) return;
  const append = (value: string, before: unknown): unknown => (target.variadic ? [...(Array.isArray(before) ? before : []), value] : value);
  const parse = target.parseArg ?? append;
  target.argParser((text: string, before: unknown) =>
    parse(argChoices === undefined ? pathOf(text, target, placeholder) : (parseWord(argChoices, text) ?? text), before),
  );
}

export function applyValueSyntax(command: Command): void {
  for (const option of command.options) normalize(option, /[<[](\w+)(?:\.\.\.)?[>\]]$/.exec(option.flags)?.[1] ?? "");
  for (const argument of command.registeredArguments) normalize(argument, argument.name());
  for (const child of command.commands) applyValueSyntax(child);
}
