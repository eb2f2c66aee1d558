/** Starts a long help with an example, and with the options that most users need. */
import { type Command, Help } from "commander";
import { commandPath, firstExample } from "./usage.ts";

/** Two screens of 24 lines. In a shorter help, the examples at the end are near enough. */
const SHORT_HELP_MAX_LINES = 48;

const MOUNTING = `
  --data-addr HOST:PORT  storage nodes, comma-separated
  --tenant NAME          use this tenant's default credentials file
  --credentials FILE     use this credentials file instead
  --namespace NAME       namespace to mount (default: default)
  --snapshot NAME        mount this snapshot of it, read-only
  --cache-dir DIR        directory of the disk cache, best on a local NVMe
  --cache-l2-max SIZE    size limit of the disk cache
  --ro                   mount read-only
  --allow-other          let other users access the mount`;

const COMMON_OPTIONS: Readonly<Record<string, string>> = {
  "kiseki mount": `${MOUNTING}
  --foreground           stay in the foreground; Ctrl-C unmounts`,
  "kiseki run": `${MOUNTING}
  --stage PATH           stage this dataset before the command runs
  --results DIR          also mount the live tree here, writable
  --mkdir                create the mountpoint, and delete it afterwards`,
};

export function formatHelp(command: Command, helper: Help): string {
  const help = Help.prototype.formatHelp.call(helper, command, helper);
  const example = firstExample(command);
  if (example === null || command.commands.length > 0 || help.split("\n").length <= SHORT_HELP_MAX_LINES) return help;
  const [usage, description, ...lists] = help.split("\n\n");
  const common = COMMON_OPTIONS[commandPath(command)];
  return [usage, description, `Example:\n  ${example}`, ...(common === undefined ? [] : [`Common options:${common}`]), ...lists].join(
    "\n\n",
  );
}
