/**
 * Recognizes `kiseki sync --delete DIR PARENT`, which in rsync updates PARENT/DIR, and here would delete everything else in PARENT. No state
 * says that a destination is a copy of the source, so this compares the names at the top of both.
 */
import { resolve } from "node:path";
import { shellWord } from "#client/assembly/migrate-command.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { basename } from "#common/protocol/codec/path-text.ts";
import { type Endpoint, formatEndpoint } from "./endpoints.ts";
import { keyOfPartial } from "./partial-names.ts";
import type { Run } from "./run.ts";
import { HOUSEKEEPING } from "./survey.ts";
import { type Directory, type ListedName, nameOf, textOf, typeOf } from "./tree.ts";

/** The entries of each side that are compared. Each costs a lookup, and this many tell a copy from another directory. */
const SAMPLE_ENTRIES = 256;
/** A destination that shares this many entries for each one that it loses is a copy, however much the source has grown. */
const SHARED_PER_LOST = 4;
/** Unrelated directories have these names in common, so they prove nothing. */
const COMMONPLACE = /^(?:\.|(?:readme|licen[cs]e|copying|notice|changelog|citation|makefile|(?:md5|sha\d+)sums)(?:\.|$))/i;

interface Top {
  readonly endpoint: Endpoint;
  readonly directory: Directory;
}

/** @throws CommandError if a deletion would hit a destination that looks like no copy of the source */
export async function requireCopy(run: Run, source: Top, destination: Top): Promise<void> {
  if (run.options.list?.takesAllOf("") === false) return;
  const name = finalName(source.endpoint);
  const lost = await unrelatedEntry(run, source.directory, destination.directory, name, name === finalName(destination.endpoint));
  if (lost === null) return;
  const [from, to] = [formatEndpoint(source.endpoint), formatEndpoint(destination.endpoint)];
  const likely = `kiseki sync --delete ${shellWord(from)} ${shellWord(`${to.replace(/\/+$/, "")}/${textOf(name)}`)}`;
  throw new CommandError(
    ExitStatus.failure,
    `${to} does not look like a copy of ${from}, and --delete would delete entries such as ${textOf(lost)}; ` +
      `add --force to do that, or name the copy itself, with your other options: ${likely}`,
  );
}

/** An entry that the destination would lose, or null if it would lose none, or is a likely copy. `name` is the source's own. */
async function unrelatedEntry(run: Run, source: Directory, destination: Directory, name: Name, isNamesake: boolean): Promise<Name | null> {
  const namesake = name === "" ? null : await destination.lookup(name);
  if (namesake !== null && typeOf(namesake) !== FileType.REGULAR && run.selects(name, true) && (await source.lookup(name)) === null)
    return name;
  const { missing: lost } = await sample(run, destination, source);
  const lostDirectory = lost.find(({ type }) => type === FileType.DIRECTORY);
  const example = (lostDirectory ?? lost[0])?.name;
  if (example === undefined) return null;
  const { found, missing } = await sample(run, source, destination);
  const countTelling = (entries: ListedName[]): number => entries.filter((it) => it.name !== name && !COMMONPLACE.test(it.name)).length;
  const [shared, added] = [countTelling(found), countTelling(missing)];
  // A destination with the source's own name is rarely meant as its parent.
  if (isNamesake) return shared > 0 || lostDirectory === undefined ? null : example;
  if (shared >= SHARED_PER_LOST * lost.length) return null;
  // Equal counts are what a few renamed files leave.
  const isCopy = shared > added || (shared === added && lostDirectory === undefined && lost.length <= shared);
  return isCopy ? null : example;
}

/** Divides the first selected entries of a directory by whether `other` has their names. */
async function sample(run: Run, directory: Directory, other: Directory): Promise<{ found: ListedName[]; missing: ListedName[] }> {
  const counts = ({ name, type }: ListedName): boolean =>
    keyOfPartial(name) === null && !HOUSEKEEPING.test(name) && run.selects(name, type === FileType.DIRECTORY);
  let entries: ListedName[] = [];
  for await (const page of directory.list()) {
    entries = entries.concat(page.filter(counts)).slice(0, SAMPLE_ENTRIES);
    if (entries.length === SAMPLE_ENTRIES) break;
  }
  const stats = await Promise.all(entries.map(({ name }) => other.lookup(name)));
  return { found: entries.filter((_, i) => stats[i] !== null), missing: entries.filter((_, i) => stats[i] === null) };
}

/** The root of a namespace has the namespace's name. */
function finalName(endpoint: Endpoint): Name {
  return typeof endpoint === "string" ? nameOf(basename(resolve(endpoint))) : (endpoint.path.at(-1) ?? endpoint.namespace);
}
