/** Rules that hold for every command of the table. */
import { expect, test } from "bun:test";
import type { Command } from "commander";
import { withDetails } from "#common/process/failure.ts";
import { commandTable } from "./commands.ts";
import { commandsOf } from "./manual/complete.ts";
import { explainErrors } from "./program.ts";
import { addExamples } from "./shared/examples.ts";
import { commandPath, firstExample } from "./shared/usage.ts";

const SCREEN_LINES = 24;

function leavesOf(command: Command): Command[] {
  return command.commands.length === 0 ? [command] : commandsOf(command).flatMap(leavesOf);
}

const program = commandTable();
addExamples(program);
explainErrors(program);
const commands = leavesOf(program);
const has = (command: Command, flag: string): boolean => command.options.some(({ long }) => long === flag);

test("a usage error has its cause, the usage, and an example whose options exist", () => {
  for (const command of commands) {
    const parts: string[] = [];
    command.configureOutput({ writeErr: (text) => parts.push(text) });
    expect(() => command.parse(["--no-such-option"], { from: "user" })).toThrow();
    const name = commandPath(command);
    const lines = withDetails("kiseki: .*option.*\\n", `Usage: ${name} .+\\nExample: .*${name}.*\\n`);
    expect(parts.join("")).toMatch(new RegExp(`^${lines}$`));
    const flags =
      firstExample(command)
        ?.split(" -- ")[0]
        ?.match(/(?<= )--[\w-]+/g) ?? [];
    expect(
      flags.filter((flag) => !has(command, flag)),
      name,
    ).toEqual([]);
  }
});

test("every command with --ca has --data-dir, and none demands --ca itself", () => {
  const demands = (command: Command): boolean =>
    command.options.some(({ long, mandatory }) => long === "--ca" && (mandatory || !has(command, "--data-dir")));
  expect(commands.filter(demands).map(commandPath)).toEqual([]);
});

test("only the commands about a mount itself take no location", () => {
  const local = commands.filter(
    ({ registeredArguments: [first] }) => /^(path|mountpoint)$/.test(first?.name() ?? "") && !first?.description.includes("kiseki://"),
  );
  expect(local.map((command) => commandPath(command).slice("kiseki ".length))).toEqual([
    "mount",
    "umount",
    "flush",
    "run",
    "cache stats",
    "cache wipe",
    "status",
    "stats",
    "profile",
    "bench",
    "debug",
  ]);
});

test("a long help has an example on its first screen, and that of a mount its common options", () => {
  for (const command of commands) {
    const lines = command
      .configureOutput({ getOutHelpWidth: () => 80 })
      .helpInformation()
      .split("\n");
    const screen = lines.slice(0, SCREEN_LINES).join("\n");
    if (lines.length > 2 * SCREEN_LINES) expect(screen).toContain(`Example:\n  ${commandPath(command)} `);
    if (!has(command, "--allow-other")) continue;
    const common = /Common options:\n(.*?)\n\n/s.exec(screen)?.[1]?.match(/--[\w-]+/g) ?? [];
    expect(common).toContain("--data-addr");
    expect(common.filter((flag) => !has(command, flag))).toEqual([]);
  }
});
