/** A command's usage line and first example, for usage errors and the top of a long help. */
import { EventEmitter } from "node:events";
import type { Command } from "commander";

/** The command as it is typed, such as "kiseki tenant create". */
export function commandPath(command: Command): string {
  return command.parent === null ? command.name() : `${commandPath(command.parent)} ${command.name()}`;
}

/** commander's usage line, with the required options spelled out. */
export function usageLine(command: Command): string {
  const required = command.options.filter(({ mandatory }) => mandatory).map(({ flags }) => flags);
  return [commandPath(command), ...required, command.usage()].join(" ");
}

/** The text after the list of options, such as policy keys and examples. */
export function helpFooter(command: Command): string {
  const parts: string[] = [];
  // commander keeps the texts of addHelpText only as listeners.
  EventEmitter.prototype.emit.call(command, "afterHelp", { command, write: (text: string) => parts.push(text) });
  return parts.join("").replace(/^\n+|\n+$/g, "");
}

/** A command's first example, or null if the command is internal. A group has the example of its first command. */
export function firstExample(command: Command): string | null {
  const [first] = command.commands;
  if (first !== undefined) return firstExample(first);
  const [, examples = ""] = helpFooter(command).split(/^Example.*\n/m);
  const line = examples.split("\n").find((example) => example.includes(commandPath(command)));
  return line?.trim() ?? null;
}

/** The lines that accompany the cause of a usage error. */
export function usageHint(command: Command): string {
  const example = firstExample(command);
  return `Usage: ${usageLine(command)}\n${example === null ? "" : `Example: ${example}\n`}`;
}
