/** Implements `kiseki ls`. entries.ts reads the entries, and format.ts turns them into lines. */
import { namesOf } from "#client/admin/namespace-table.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { followLinks } from "#client/sync/follow-links.ts";
import { formatLocation, type GivenLocation, type Location, parentOf, parseGivenLocation } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { nameOf } from "#client/sync/tree.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { pathBytes } from "#common/protocol/codec/path-text.ts";
import { withLocationsToRead } from "../shared/connect/with-locations.ts";
import { withCredentials } from "../shared/connect/with-node.ts";
import { reportEntryFailure } from "../shared/output/entry-failure.ts";
import { withOutput, writeOutput } from "../shared/output/stream-output.ts";
import { UsageError } from "../shared/usage-error.ts";
import { type Entry, entriesOf, entryOf } from "./entries.ts";
import { jsonLine, shown, TextLines } from "./format.ts";
import type { LsOptions } from "./options.ts";

const NO_NAMESPACE = /^kiseki:\/*$/;

/** An entry that fails is reported, and the others are still listed. */
export async function ls(texts: readonly string[], options: LsOptions): Promise<void> {
  if (texts.every((text) => NO_NAMESPACE.test(text))) return await withOutput(() => listNamespaces(options));
  const locations = texts.map(parseGivenLocation);
  await withOutput(() =>
    withLocationsToRead(options, locations, async (namespaces) => {
      const listing = new Listing(namespaces, options, locations.length > 1);
      for (const location of locations) await listing.print(location).catch((error) => reportEntryFailure(location, error));
    }),
  );
}

function writeLines(lines: readonly string[], { zero }: LsOptions): Promise<void> {
  return writeOutput(pathBytes(lines.map((line) => line + (zero === true ? "\0" : "\n")).join("")));
}

/** A grant of one snapshot shows NAMESPACE@SNAPSHOT, as a location needs it. */
async function listNamespaces(options: LsOptions): Promise<void> {
  if (options.recursive === true) throw new UsageError("-R needs a namespace, as in kiseki://NAMESPACE");
  const found = await withCredentials(options, async (client, credentials) =>
    (await namesOf(client, credentials)).map((namespace) => {
      const snapshot = credentials.grant?.namespaces.find(({ name }) => name === namespace)?.snapshot?.name ?? null;
      return { name: snapshot === null ? namespace : `${namespace}@${snapshot}`, namespace, snapshot, type: "namespace" };
    }),
  );
  const lines = found.map((one) => (options.json === true ? JSON.stringify(one) : one.name));
  await writeLines(options.reverse === true ? lines.reverse() : lines, options);
}

class Listing {
  readonly #namespaces: OpenNamespaces;
  readonly #options: LsOptions;
  readonly #hasHeadings: boolean;
  readonly #lines: TextLines;
  #isFirst = true;

  constructor(namespaces: OpenNamespaces, options: LsOptions, hasSeveral: boolean) {
    this.#namespaces = namespaces;
    this.#options = options;
    this.#hasHeadings = hasSeveral && options.json !== true;
    this.#lines = new TextLines(options);
  }

  /** As with ls(1), a link to a directory stands for that directory, unless it is listed with -l or -d and has no final slash. */
  async print(given: GivenLocation): Promise<void> {
    const { long, json, directory: isItself } = this.#options;
    const isRoot = given.path.length === 0 && given.snapshot === null;
    if (isRoot && !(await this.#namespaces.hasRoot(given))) return;
    const own = await followLinks(this.#namespaces, given, false);
    const follows = own.type === FileType.SYMLINK && ![long, json, isItself].includes(true);
    // A dangling link is listed itself.
    const { location, type } = follows ? await followLinks(this.#namespaces, given, true).catch(() => own) : own;
    if (type === FileType.DIRECTORY && isItself !== true) await this.#printEntries(given, location);
    else await this.#printOne(given, own.location);
    this.#isFirst = false;
  }

  async #printEntries(given: Location, location: Location): Promise<void> {
    using directory = await this.#namespaces.directory(location);
    if (this.#hasHeadings) await writeLines([...(this.#isFirst ? [] : [""]), `${shown(formatLocation(given))}:`], this.#options);
    const onFailure = (path: Name, error: unknown): void =>
      reportEntryFailure({ ...given, path: [...given.path, ...path.split("/")] }, error);
    for await (const entries of entriesOf(directory, { options: this.#options, onFailure })) await this.#write(given, entries);
  }

  async #printOne(given: Location, location: Location): Promise<void> {
    const path = this.#options.json === true ? "" : nameOf(formatLocation(given));
    const name = location.path.at(-1);
    using directory = await this.#namespaces.directory(parentOf(location));
    const entry =
      name === undefined
        ? { path, type: FileType.DIRECTORY, stat: await directory.stat(), target: null }
        : await entryOf(directory, name, path);
    if (entry === null) throw new CommandError(ExitStatus.failure, `${formatLocation(given)}: no such file or directory`);
    await this.#write(given, [entry]);
  }

  #write(directory: Location, entries: readonly Entry[]): Promise<void> {
    const options = this.#options;
    return writeLines(options.json === true ? entries.map((entry) => jsonLine(directory, entry)) : this.#lines.of(entries), options);
  }
}
