/** docs/reference/COMMANDS.md and the command lists of the help, both generated from the command table. */
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { commandTable } from "#cli/commands.ts";
import { commandReference, REFERENCE_PATH, REGENERATE } from "../../scripts/command-reference.ts";

test("docs/reference/COMMANDS.md matches the command table", () => {
  expect(readFileSync(REFERENCE_PATH, "utf8"), `docs/reference/COMMANDS.md is outdated; run: ${REGENERATE}`).toBe(commandReference());
});

test("each command's summary fits on one line of an 80-column terminal", () => {
  const program = commandTable();
  const tooLong = [program, ...program.commands].flatMap((parent) => {
    const help = parent.createHelp();
    const indent = help.padWidth(parent, help) + 4;
    return help.visibleCommands(parent).flatMap((command) => {
      const summary = help.subcommandDescription(command);
      return indent + summary.length > 80 ? [summary] : [];
    });
  });
  expect(tooLong).toEqual([]);
});
