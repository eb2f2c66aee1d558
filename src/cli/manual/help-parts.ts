/** The parts of the help that both the manual pages and docs/reference/COMMANDS.md show. */
import type { Argument, Command } from "commander";
import { defaultCacheDir } from "#common/config/cache-dir.ts";
import { commandsOf } from "./complete.ts";

export const EXIT_STATUS = [
  ["0", "success"],
  ["1", "failure"],
  ["2", "invalid usage or option"],
  ["3", "no storage node is reachable"],
  ["4", "not authorized"],
] as const;

/** Makes generated text independent of the user who generates it. */
export function withRootDefaults(text: string): string {
  return text.replaceAll(defaultCacheDir(), "/tmp/kiseki-cache");
}

/** The visible commands by their heading in `kiseki --help`, without its colon. */
export function commandGroups(program: Command): Map<string, Command[]> {
  return Map.groupBy(commandsOf(program), (command) => command.helpGroup().replace(/:$/, ""));
}

export function describedArguments(command: Command): Argument[] {
  return command
    .createHelp()
    .visibleArguments(command)
    .filter(({ description }) => description !== "");
}
