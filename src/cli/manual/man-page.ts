/** Generates man(7) pages from the command table: kiseki(1), mount.kiseki(8), and one for each command with its subcommands. */
import type { Command, Option } from "commander";
import { MOUNT_OPTIONS, type MountOption } from "#common/config/mount-options.ts";
import { VERSION } from "#common/version.ts";
import { summaryOf } from "../shared/summary.ts";
import { helpFooter } from "../shared/usage.ts";
import { commandsOf } from "./complete.ts";
import { commandGroups, describedArguments, EXIT_STATUS, withRootDefaults } from "./help-parts.ts";

export interface ManPage {
  /** The page's file name, such as "kiseki-mount.1". */
  readonly file: string;
  readonly text: string;
}

const MOUNT8_STATUS = [
  ["1", "invalid usage"],
  ["32", "the mount failed"],
] as const;

/** Escapes a line of text for roff. Hyphens become minus signs, as options need. */
function plain(text: string): string {
  return withRootDefaults(text)
    .replaceAll("\\", "\\e")
    .replaceAll("-", "\\-")
    .replace(/^([.'])/, "\\&$1");
}

function item(term: string, description: string): string[] {
  return [".TP", `\\fB${plain(term)}\\fR`, plain(description)];
}

function header(name: string, section: number, summary: string): string[] {
  return [
    `.TH ${plain(name.toUpperCase())} ${section} "" "kiseki ${VERSION}" "kiseki"`,
    ".SH NAME",
    `${plain(name)} \\- ${plain(summary)}`,
  ];
}

function options(command: Command): string[] {
  const help = command.createHelp();
  const shown = help.visibleOptions(command);
  return shown.flatMap((option: Option) => item(help.optionTerm(option), help.optionDescription(option)));
}

function footer(command: Command): string[] {
  const text = helpFooter(command);
  return text === "" ? [] : [".PP", ".nf", ...text.split("\n").map(plain), ".fi"];
}

/** The description, arguments and options of a command without subcommands. */
function body(command: Command): string[] {
  const help = command.createHelp();
  return [
    plain(command.description()),
    ...describedArguments(command).flatMap((argument) => item(help.argumentTerm(argument), help.argumentDescription(argument))),
    ...options(command),
    ...footer(command),
  ];
}

function statuses(list: readonly (readonly [string, string])[]): string[] {
  return [".SH EXIT STATUS", ...list.flatMap(([status, meaning]) => item(status, meaning))];
}

function seeAlso(pages: readonly string[]): string[] {
  return [
    ".SH SEE ALSO",
    pages.map((page) => page.replace(/^(.*)\((\d)\)$/, (_, name: string, section) => `\\fB${plain(name)}\\fR(${section})`)).join(",\n"),
  ];
}

function commandPage(command: Command): ManPage {
  const name = `kiseki-${command.name()}`;
  const help = command.createHelp();
  const below = commandsOf(command);
  const usages = below.length === 0 ? [command] : below;
  const lines = [
    ...header(name, 1, summaryOf(command)),
    ".SH SYNOPSIS",
    ...usages.flatMap((one, i) => [...(i === 0 ? [] : [".br"]), plain(help.commandUsage(one))]),
    ".SH DESCRIPTION",
    ...(below.length === 0 ? body(command) : [plain(command.description())]),
    ...below.flatMap((one) => [`.SS ${plain(`kiseki ${command.name()} ${one.name()}`)}`, ...body(one)]),
    ...statuses(EXIT_STATUS),
    ...seeAlso(["kiseki(1)", ...(command.name() === "mount" ? ["mount.kiseki(8)", "kiseki-umount(1)"] : [])]),
  ];
  return { file: `${name}.1`, text: `${lines.join("\n")}\n` };
}

function programPage(program: Command, commands: readonly Command[]): ManPage {
  const lines = [
    ...header("kiseki", 1, summaryOf(program)),
    ".SH SYNOPSIS",
    plain("kiseki COMMAND [OPTIONS]"),
    ".SH DESCRIPTION",
    "One binary is the storage node, the FUSE client and the administration tool. The client encrypts names, attributes and content.",
    ".SH COMMANDS",
    ...[...commandGroups(program)].flatMap(([heading, group]) => [
      `.SS ${plain(heading)}`,
      ...group.flatMap((command) => item(`kiseki ${command.name()}`, summaryOf(command))),
    ]),
    ...statuses(EXIT_STATUS),
    ...seeAlso([...commands.map((command) => `kiseki-${command.name()}(1)`), "mount.kiseki(8)"]),
  ];
  return { file: "kiseki.1", text: `${lines.join("\n")}\n` };
}

/** The manual page for fstab and `mount -t kiseki`. */
function helperPage(): ManPage {
  const lines = [
    ...header("mount.kiseki", 8, "mount a kiseki namespace with mount(8) or fstab(5)"),
    ".SH SYNOPSIS",
    plain("mount -t kiseki HOST:PORT[,HOST:PORT]/TENANT[/NAMESPACE] MOUNTPOINT [-o OPTIONS]"),
    ".SH DESCRIPTION",
    "\\fBmount\\fR(8) runs this helper. An example for \\fI/etc/fstab\\fR:",
    ".PP",
    ".nf",
    plain("node1:9100/acme/default  /mnt/data  kiseki  _netdev,nofail,credentials=/etc/kiseki/acme.json  0  0"),
    ".fi",
    ".PP",
    "\\fBumount\\fR(8) runs \\fBumount.fuse.kiseki\\fR, which flushes the mount first.",
    ".SH OPTIONS",
    ...MOUNT_OPTIONS.flatMap((option: MountOption) => {
      const fallback = option.fallback === undefined ? "" : ` (default: ${option.fallback})`;
      return item(option.value === undefined ? option.name : `${option.name}=${option.value}`, `${option.description}${fallback}`);
    }),
    ...statuses(MOUNT8_STATUS),
    ...seeAlso(["kiseki-mount(1)", "mount(8)", "fstab(5)"]),
  ];
  return { file: "mount.kiseki.8", text: `${lines.join("\n")}\n` };
}

export function manPages(program: Command): ManPage[] {
  const commands = commandsOf(program);
  return [programPage(program, commands), ...commands.map(commandPage), helperPage()];
}
