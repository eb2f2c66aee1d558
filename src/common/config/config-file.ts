/** config.toml: defaults for a mount's options and for the connection options of every command. See docs/reference/CONFIGURATION.md. */

import { existsSync, statSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { messageOf } from "#common/message-of.ts";
import { uidForDefaultsIn } from "#common/process/system/user-namespace.ts";
import { ConfigError } from "./config-error.ts";
import { configDirectories } from "./credentials-path.ts";
import { GivenOptions, isCredentials, isList, isPassphrase, isPath } from "./mount-config.ts";
import { type GivenOption, isMountOption, type MountOptionName, mountOptionsOfEnvironment } from "./mount-options.ts";
import { expandHome, ownUserName } from "./syntax/accounts.ts";
import { readTextFile } from "./syntax/text-file.ts";

/** Every key with a long comment needs 10 KiB. */
const FILE_MAX_BYTES = 64 * 1024;
/** No two mounts can share these options. With bg as a default, scripts would continue without their mount. */
const PER_MOUNT: readonly MountOptionName[] = ["cache_pool_id", "pid_file", "subdir", "snapshot", "bg"];

type Layer = readonly GivenOption[];

/** The number of the line that does not parse: Bun's parser gives no position. */
function firstBadLine(text: string): number {
  const lines = text.split("\n");
  const parses = (count: number): boolean => {
    try {
      Bun.TOML.parse(lines.slice(0, count).join("\n"));
      return true;
    } catch {
      return false;
    }
  };
  // From the end, because a prefix that stops inside an array does not parse either.
  return lines.findLastIndex((_, count) => parses(count)) + 1;
}

function parseToml(path: string, text: string): object {
  try {
    return Bun.TOML.parse(text);
  } catch (error) {
    const line = firstBadLine(text);
    const key = /^\s*([\w-]+)\s*=\s*[^\s"'[]/.exec(text.split("\n")[line - 1] ?? "")?.[1];
    const reason = messageOf(error).replace(/^TOML Parse error: /, "");
    const isUnquoted = key !== undefined && !reason.startsWith("Cannot redefine");
    throw new ConfigError(`${path}: line ${line}: ${isUnquoted ? `${key}: put the value in quotes, as in ${key} = "..."` : reason}`);
  }
}

/** A value as it would be written after "-o name=". null: a table, or a list where one value is expected. */
function textOf(name: MountOptionName, value: unknown): string | null {
  if (Array.isArray(value)) return isList(name) && value.every((item) => typeof item === "string") ? value.join(",") : null;
  // TOML reads an unquoted 00:30:00 as a time of day, which prints as it was written.
  return String(value) === "[object Object]" ? null : String(value);
}

/** A cache directory belongs to one user, so a site's file needs a way to name one for each. */
function expandUser(source: string, path: string): string {
  return path.replace(/\$(?:\{(\w+)\}|(\w+))/g, (variable, braced?: string, bare?: string) => {
    if ((braced ?? bare) === "USER") return ownUserName();
    if ((braced ?? bare) === "UID") return String(uidForDefaultsIn("/"));
    throw new ConfigError(`${source}: ${variable} is not expanded; use $USER, $UID or ~`);
  });
}

function optionOf(path: string, key: string, value: unknown): GivenOption {
  const source = `${path}: ${key}`;
  const name = key.replaceAll("-", "_");
  if (!isMountOption(name)) {
    throw new ConfigError(`${source}: unknown key; the keys are the options of kiseki mount, such as data_addr, outside any [table]`);
  }
  if (PER_MOUNT.includes(name)) throw new ConfigError(`${source}: differs for each mount; give it as an option of the command`);
  const written = textOf(name, value);
  if (written === null) throw new ConfigError(`${source}: expected ${isList(name) ? "a string or a list of strings" : "a single value"}`);
  const text = isPath(name) || name === "cache_dir" ? expandUser(source, written) : written;
  const option = { name, text: isPath(name) && text !== "" && text !== "-" ? resolve(dirname(path), expandHome(text)) : text, source };
  // Validate even an overridden value, so that the file's editor sees the mistake.
  new GivenOptions([[option]]).read(name);
  return option;
}

function entriesIn(path: string): [key: string, value: unknown][] {
  if (!existsSync(path)) return [];
  let text: string;
  try {
    const stats = statSync(path);
    // A link to /dev/null masks the file, as with systemd.
    if (stats.isCharacterDevice()) return [];
    if (!stats.isFile() || stats.size > FILE_MAX_BYTES) throw new Error(`${path}: expected a regular file of at most 64 KiB`);
    text = readTextFile(path);
  } catch (error) {
    const isDenied = codeOf(error) === "EACCES";
    throw new ConfigError(isDenied ? `${path}: permission denied; run: chmod 644 ${path}` : messageOf(error), { cause: error });
  }
  return Object.entries(parseToml(path, text));
}

/** The directory that each file has for an option, as it is written, with its $USER, $UID or ~. @throws ConfigError */
export function directoryTemplates(name: "cache_dir" | "cache_shared"): string[] {
  const entries = configDirectories().flatMap((directory) => entriesIn(join(directory, "config.toml")));
  return entries.filter(([key]) => key.replaceAll("-", "_") === name).map(([, value]) => String(value));
}

/** A layer with one option from the strongest file that has it. The files' other keys are not validated. @throws ConfigError */
export function configuredOption(name: MountOptionName, directories = configDirectories()): Layer {
  for (const directory of directories) {
    const path = join(directory, "config.toml");
    const entry = entriesIn(path).find(([key]) => key.replaceAll("-", "_") === name);
    if (entry !== undefined) return [optionOf(path, ...entry)];
  }
  return [];
}

/** The options in one file; none where it does not exist. Relative paths start at the file's directory. @throws ConfigError */
export function readConfigFile(path: string): GivenOption[] {
  const options = entriesIn(path).map(([key, value]) => optionOf(path, key, value));
  const repeated = options.find(({ name }, i) => options.findIndex((other) => other.name === name) < i);
  if (repeated !== undefined) throw new ConfigError(`${repeated.source}: given twice`);
  return options;
}

/**
 * Puts a file's options below the stronger layers. Tenant and credentials select each other, so a file's tenant yields to stronger
 * credentials, and the credentials and passphrase of a file's tenant yield to another tenant.
 */
export function withFileBelow(stronger: readonly Layer[], file: Layer): Layer[] {
  const textIn = (layers: readonly Layer[], name: MountOptionName): string | undefined =>
    layers.map((layer) => layer.findLast((option) => option.name === name)?.text).find((text) => text !== undefined);
  const [tenant, ownTenant] = [textIn(stronger, "tenant"), textIn([file], "tenant")];
  const isOtherTenant = tenant !== undefined && ownTenant !== undefined && tenant !== ownTenant;
  const hasCredentials = stronger.flat().some(({ name }) => isCredentials(name));
  const yields = ({ name }: GivenOption): boolean =>
    name === "tenant" ? hasCredentials : isOtherTenant && (isCredentials(name) || isPassphrase(name));
  return [...stronger, file.filter((option) => !yields(option))];
}

/** All layers of options, the strongest first: the command line's, the environment, the user's file, the site's file. @throws ConfigError */
export function optionLayers(...commandLine: readonly Layer[]): Layer[] {
  const files = configDirectories().map((directory) => readConfigFile(join(directory, "config.toml")));
  return files.reduce<Layer[]>(withFileBelow, [...commandLine, mountOptionsOfEnvironment(process.env)]);
}
