/** Generates docs/reference/COMMANDS.md from the command table. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { Command, type Option } from "commander";
import { commandTable } from "#cli/commands.ts";
import { commandsOf } from "#cli/manual/complete.ts";
import { commandGroups, describedArguments, EXIT_STATUS, withRootDefaults } from "#cli/manual/help-parts.ts";
import { addFabricFlags } from "#cli/shared/options/fabric-flags.ts";
import { toLongOption } from "#cli/shared/options/long-options.ts";
import { withNodeOptions } from "#cli/shared/options/node-options.ts";
import { withStoreOptions } from "#cli/shared/options/store-options.ts";
import { commandPath, helpFooter, usageLine } from "#cli/shared/usage.ts";
import { MOUNT_OPTIONS } from "#common/config/mount-options.ts";

export const REFERENCE_PATH = join(import.meta.dir, "../docs/reference/COMMANDS.md");
export const REGENERATE = "node_modules/.bin/bun scripts/command-reference.ts";

type Row = readonly string[];

const help = new Command().createHelp();

function optionsAddedBy(add: (command: Command) => unknown): readonly Option[] {
  const command = new Command();
  add(command);
  return command.options;
}

/** Each set is listed once. Commands that have its options link to it. */
const SHARED_OPTIONS: Readonly<Record<string, readonly Option[]>> = {
  "Mount options": MOUNT_OPTIONS.map(toLongOption),
  "Connection options": optionsAddedBy(withNodeOptions),
  "Object store options": optionsAddedBy(withStoreOptions),
  "Fabric options": optionsAddedBy(addFabricFlags),
};

const code = (text: string): string => `\`${text}\``;
const link = (text: string, heading: string): string => `[${text}](#${heading.toLowerCase().replaceAll(" ", "-")})`;

/** Marks command lines, flags, variables, keys, paths and URLs in a help text as code. */
function prose(text: string): string {
  return withRootDefaults(text).replace(
    /(?<=^|[\s(])(?:(?:kiseki \w+ )?--\w|-o \w|[\w.~]*(?:_\w|\/[\w/.]|:\/\/))[^\s;)]*(?<![.,:])/g,
    code,
  );
}

function table(header: Row, rows: readonly Row[]): string[] {
  if (rows.length === 0) return [];
  const line = (cells: Row): string => `| ${cells.map((cell) => cell.replaceAll("|", "\\|")).join(" | ")} |`;
  return [[line(header), `|${"---|".repeat(header.length)}`, ...rows.map(line)].join("\n")];
}

function optionRow(option: Option): Row {
  return [code(option.flags), prose(help.optionDescription(option).replaceAll('"', ""))];
}

function isAmong(option: Option, options: readonly Option[]): boolean {
  return options.some(({ flags, description }) => flags === option.flags && description === option.description);
}

/** Such an option needs no row, and stands in the usage line. */
const isPlainJson = ({ description }: Option): boolean => description === "print JSON";

function usage(command: Command): string {
  const line = usageLine(command);
  return code(command.options.some(isPlainJson) ? line.replace("[options]", "[--json] [options]") : line);
}

/** Splits a command's options into links to shared sets and the rest. */
function splitOptions(command: Command): { links: string[]; own: Option[] } {
  const links: string[] = [];
  let own = command.options.filter((option) => !option.hidden && !isPlainJson(option));
  for (const [heading, shared] of Object.entries(SHARED_OPTIONS)) {
    const taken = own.filter((option) => isAmong(option, shared));
    // A single match, such as fsck's --passphrase-file, is easier to read in the command's own table.
    if (taken.length < 2) continue;
    const flags = taken.length === shared.length ? "" : ` ${taken.map(({ long = "" }) => code(long)).join(", ")}`;
    links.push(`the ${link(heading.toLowerCase(), heading)}${flags}`);
    own = own.filter((option) => !taken.includes(option));
  }
  return { links, own };
}

/** The help's footer without its examples. A list of keys becomes a table. */
function notes(command: Command): string[] {
  const paragraphs = helpFooter(command).split("\n\n");
  return paragraphs
    .filter((text) => text !== "" && !text.startsWith("Example"))
    .flatMap((text) => {
      const keys = [...text.matchAll(/^ {2}(\S+) +(.+)$/gm)].map(([, key = "", meaning = ""]) => [code(key), prose(meaning)]);
      return keys.length === 0 ? [prose(text)] : table(["key", "description"], keys);
    });
}

function rowsOf(command: Command): Row[] {
  const operands = describedArguments(command).map((argument) => [code(argument.name()), prose(help.argumentDescription(argument))]);
  return [...operands, ...splitOptions(command).own.map(optionRow)];
}

const hasRow = (rows: readonly Row[], row: Row): boolean => rows.some((each) => each.join() === row.join());

/** The arguments that all subcommands share are listed once, at their parent, and passed on as `listed`. */
function section(command: Command, level: number, listed: readonly Row[] = []): string[] {
  const heading = `${"#".repeat(level)} ${commandPath(command)}`;
  const subcommands = commandsOf(command);
  if (subcommands.length > 0) {
    const common = subcommands.map(rowsOf).reduce((rows, others) => rows.filter((row) => hasRow(others, row)));
    const own = subcommands.flatMap((one) => section(one, level + 1, common));
    return [heading, prose(command.description()), ...table(["argument of each subcommand", "description"], common), ...own];
  }
  const { links } = splitOptions(command);
  const rows = rowsOf(command).filter((row) => !hasRow(listed, row));
  return [
    heading,
    usage(command),
    prose(command.description()) + (links.length === 0 ? "" : ` Takes ${links.join(" and ")}.`),
    ...table(["argument", "description"], rows),
    ...notes(command),
  ];
}

export function commandReference(): string {
  const groups = [...commandGroups(commandTable())];
  const index = groups.map(([heading, commands]) => [
    heading.replace(" commands", ""),
    commands.map((command) => link(command.name(), commandPath(command))).join(", "),
  ]);
  const blocks = [
    "# Command reference",
    `<!-- Generated from the command table. Do not edit; run: ${REGENERATE} -->`,
    "`kiseki COMMAND --help` and `kiseki man COMMAND` show the same text, with examples.",
    ...table(["task", "commands"], index),
    "## Exit status",
    ...table(["status", "meaning"], EXIT_STATUS),
    ...groups.flatMap(([heading, commands]) => [`## ${heading}`, ...commands.flatMap((command) => section(command, 3))]),
    "## Shared options",
    "A mount option also works after `-o` and in `config.toml`, with `_` for `-`: `--cache-mode pinned` is `-o cache_mode=pinned`.",
    ...Object.entries(SHARED_OPTIONS).flatMap(([heading, options]) => [
      `### ${heading}`,
      ...table(["option", "description"], options.map(optionRow)),
    ]),
  ];
  return `${blocks.join("\n\n")}\n`;
}

if (import.meta.main) writeFileSync(REFERENCE_PATH, commandReference());
