/** Gives the options and arguments of every command the common syntax of paths and enumerations, so that no command can forget it. */
import type { Argument, Command, Option } from "commander";
import { expandHome } from "#common/config/syntax/accounts.ts";
import { parseWord } from "#common/config/syntax/words.ts";

/** Placeholders that stand for a path on this machine. */
const PATH_PLACEHOLDER = /^(?:file|dir|path|place|mountpoint)$/i;

function normalize(target: Option | Argument, placeholder: string): void {
  const { argChoices } = target;
  if (argChoices === undefined && !PATH_PLACEHOLDER.test(placeholder)) return;
  const append = (value: string, before: unknown): unknown => (target.variadic ? [...(Array.isArray(before) ? before : []), value] : value);
  const parse = target.parseArg ?? append;
  target.argParser((text: string, before: unknown) =>
    parse(argChoices === undefined ? expandHome(text) : (parseWord(argChoices, text) ?? text), before),
  );
}

export function applyValueSyntax(command: Command): void {
  for (const option of command.options) normalize(option, /[<[](\w+)(?:\.\.\.)?[>\]]$/.exec(option.flags)?.[1] ?? "");
  for (const argument of command.registeredArguments) normalize(argument, argument.name());
  for (const child of command.commands) applyValueSyntax(child);
}
