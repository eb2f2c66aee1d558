/** Implements `kiseki ls`. entries.ts reads the entries, and format.ts turns them into lines. */

import { stat } from "node:fs/promises";
import { namesOf } from "#client/admin/namespace-table.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { formatEndpoint } from "#client/sync/endpoints.ts";
import { followLinks } from "#client/sync/follow-links.ts";
import { openLocalDirectory } from "#client/sync/local-tree.ts";
import { endsInSlash, type GivenLocation, type Location, parentOf } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { type Directory, nameOf, textOf } from "#client/sync/tree.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { basename, dirname, join, pathBytes } from "#common/protocol/codec/path-text.ts";
import { withCredentials } from "../shared/connect/with-node.ts";
import { mountedPath } from "../shared/mounts/mounted-path.ts";
import { reportEntryFailure } from "../shared/output/entry-failure.ts";
import { withOutput, writeOutput } from "../shared/output/stream-output.ts";
import { type Printer, printEach } from "../shared/places/read-arguments.ts";
import { UsageError } from "../shared/usage-error.ts";
import { type Entry, entriesOf, entryOf } from "./entries.ts";
import { jsonLine, shown, TextLines } from "./format.ts";
import type { LsOptions } from "./options.ts";

const NO_NAMESPACE = /^kiseki:\/*$/;

/** An entry that fails is reported, and the others are still listed. */
export async function ls(texts: readonly string[], options: LsOptions): Promise<void> {
  if (texts.every((text) => NO_NAMESPACE.test(text))) return await withOutput(() => listNamespaces(options));
  await printEach(texts, options, new Listing(options, texts.length > 1));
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

/** An argument: a path in a mount, or a location. */
type Given = string | Location;

function below(given: Given, path: Name): Given {
  return typeof given === "string" ? join(given, textOf(path)) : { ...given, path: [...given.path, ...path.split("/")] };
}

class Listing implements Printer {
  readonly #options: LsOptions;
  readonly #hasHeadings: boolean;
  /** As with ls(1), a link to a directory stands for that directory, unless it is listed with -l or -d and has no final slash. */
  readonly #followsLinks: boolean;
  readonly #lines: TextLines;
  #isFirst = true;

  constructor(options: LsOptions, hasSeveral: boolean) {
    this.#options = options;
    this.#hasHeadings = hasSeveral && options.json !== true;
    this.#followsLinks = ![options.long, options.json, options.directory].includes(true);
    this.#lines = new TextLines(options);
  }

  async printLocation(namespaces: OpenNamespaces, given: GivenLocation): Promise<void> {
    const isRoot = given.path.length === 0 && given.snapshot === null;
    if (isRoot && !(await namespaces.hasRoot(given))) return;
    const own = await followLinks(namespaces, given, false);
    const follows = own.type === FileType.SYMLINK && this.#followsLinks;
    // A dangling link is listed itself.
    const { location, type } = follows ? await followLinks(namespaces, given, true).catch(() => own) : own;
    const listsEntries = type === FileType.DIRECTORY && this.#options.directory !== true;
    using directory = await namespaces.directory(listsEntries ? location : parentOf(own.location));
    await (listsEntries ? this.#printEntries(given, directory) : this.#printOne(given, directory, own.location.path.at(-1)));
  }

  async printPath(text: string): Promise<void> {
    const { path, stat: own } = mountedPath(text);
    if (endsInSlash(text) && !own.isDirectory()) throw new CommandError(ExitStatus.failure, `${text}: not a directory`);
    const target = this.#followsLinks ? await stat(pathBytes(path)).catch(() => own) : own;
    const listsEntries = target.isDirectory() && this.#options.directory !== true;
    using directory = await openLocalDirectory(pathBytes(listsEntries ? path : dirname(path)), false);
    const given = this.#options.json === true ? path : text;
    await (listsEntries ? this.#printEntries(given, directory) : this.#printOne(given, directory, nameOf(basename(path))));
  }

  async #printEntries(given: Given, directory: Directory): Promise<void> {
    if (this.#hasHeadings) await writeLines([...(this.#isFirst ? [] : [""]), `${shown(formatEndpoint(given))}:`], this.#options);
    this.#isFirst = false;
    const onFailure = (path: Name, error: unknown): void => reportEntryFailure(below(given, path), error);
    for await (const entries of entriesOf(directory, { options: this.#options, onFailure })) await this.#write(given, entries);
  }

  /** Without `name`, prints the directory itself. */
  async #printOne(given: Given, directory: Directory, name: Name | undefined): Promise<void> {
    const path = this.#options.json === true ? "" : nameOf(formatEndpoint(given));
    const entry =
      name === undefined
        ? { path, type: FileType.DIRECTORY, stat: await directory.stat(), target: null }
        : await entryOf(directory, name, path);
    if (entry === null) throw new CommandError(ExitStatus.failure, `${formatEndpoint(given)}: no such file or directory`);
    this.#isFirst = false;
    await this.#write(given, [entry]);
  }

  #write(given: Given, entries: readonly Entry[]): Promise<void> {
    const options = this.#options;
    const start = typeof given === "string" ? { path: nameOf(given).split("/") } : given;
    return writeLines(options.json === true ? entries.map((entry) => jsonLine(start, entry)) : this.#lines.of(entries), options);
  }
}
