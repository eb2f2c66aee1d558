/** Computes shell completions from the command table. */
import type { Argument, Command, Option } from "commander";
import { summaryOf } from "../shared/summary.ts";

/** Candidates that the shell adds itself. Installed completion scripts depend on these words. */
export type More = "files" | "folders" | "nothing";

export interface Candidate {
  readonly word: string;
  readonly description: string;
}

export interface Completion {
  readonly candidates: readonly Candidate[];
  readonly more: More;
}

const NOTHING: Completion = { candidates: [], more: "nothing" };
/** The kind of completion, by a value's placeholder in the command table: <file>, DIR. */
const BY_NAME = new Map<string, More>([
  ["file", "files"],
  ["dir", "folders"],
  ["path", "files"],
]);

function takesValue(option: Option): boolean {
  return option.required || option.optional;
}

/** The name of an option's value, such as "file" for "--credentials <file>". */
function valueName(option: Option): string {
  return /[<[]([^>\]]+)[>\]]/.exec(option.flags)?.[1] ?? "";
}

function choices(words: readonly string[]): Completion {
  return { candidates: words.map((word) => ({ word, description: "" })), more: "nothing" };
}

function valuesOf(option: Option): Completion {
  if (option.argChoices !== undefined) return choices(option.argChoices);
  const name = valueName(option);
  // A placeholder such as "pinned|organic|bypass" lists all choices.
  if (/^[a-z]+(\|[a-z]+)+$/.test(name)) return choices(name.split("|"));
  return { candidates: [], more: BY_NAME.get(name.toLowerCase()) ?? "nothing" };
}

function argumentValues(command: Command, argument: Argument | undefined, mountpoints: () => readonly string[]): Completion {
  if (argument === undefined) return NOTHING;
  if (argument.argChoices !== undefined) return choices(argument.argChoices);
  const name = argument.name();
  if (name !== "mountpoint") return { candidates: [], more: BY_NAME.get(name) ?? "nothing" };
  return command.name() === "mount" ? { candidates: [], more: "folders" } : choices(mountpoints());
}

/** The visible subcommands, without the `help` command that commander adds to each group. */
export function commandsOf(command: Command): Command[] {
  return command
    .createHelp()
    .visibleCommands(command)
    .filter((one) => one.name() !== "help");
}

function optionsOf(command: Command): Candidate[] {
  return command
    .createHelp()
    .visibleOptions(command)
    .flatMap(({ long, short, description }) => [long, short].flatMap((word) => (word === undefined ? [] : [{ word, description }])));
}

/**
 * @param words the words after "kiseki"; the last one may be incomplete
 * @param mountpoints returns kiseki's mountpoints; called only where a mountpoint is expected
 */
export function completeWords(program: Command, words: readonly string[], mountpoints: () => readonly string[]): Completion {
  const typed = words.at(-1) ?? "";
  let command = program;
  let awaiting: Option | undefined;
  let position = 0;
  for (const word of words.slice(0, -1)) {
    if (awaiting !== undefined) {
      awaiting = undefined;
    } else if (word.startsWith("-")) {
      const option = command.options.find(({ long, short }) => word === long || word === short);
      if (option !== undefined && takesValue(option)) awaiting = option;
    } else {
      const next = command.commands.find((one) => one.name() === word);
      if (next === undefined) position++;
      else command = next;
    }
  }
  let found: Completion;
  if (awaiting !== undefined) found = valuesOf(awaiting);
  else if (typed.startsWith("-")) found = { candidates: optionsOf(command), more: "nothing" };
  else if (command.commands.length > 0) {
    const commands = position > 0 ? [] : commandsOf(command);
    found = { candidates: commands.map((one) => ({ word: one.name(), description: summaryOf(one) })), more: "nothing" };
  } else found = argumentValues(command, command.registeredArguments[position], mountpoints);
  return { ...found, candidates: found.candidates.filter(({ word }) => word.startsWith(typed)) };
}
