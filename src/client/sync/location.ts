/** The syntax kiseki://NAMESPACE[@SNAPSHOT]/PATH. The path is taken literally: nothing in it is percent-encoded. */
import type { Name } from "#client/fs/posix/vfs.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import { SNAPSHOT_NAME_PATTERN } from "#common/protocol/model/snapshots.ts";
import { nameOf, textOf } from "./tree.ts";

const NAME_MAX_BYTES = 255;

export interface Location {
  readonly namespace: string;
  /** The snapshot's name, or null for the live tree. */
  readonly snapshot: string | null;
  /** The names of the path; empty for the root. */
  readonly path: readonly Name[];
}

/** Whether the text is a location. Also true for a misspelled one, such as kiseki:/data, which must not become a local directory. */
export function isLocation(text: string): boolean {
  return /^kiseki:/i.test(text);
}

/** `text` is in the encoding of path-text.ts. @throws CommandError */
export function parseLocation(text: string): Location {
  const invalid = (why: string): CommandError => new CommandError(ExitStatus.usage, `${text}: ${why}`);
  const [, namespace, snapshot = null, rest = ""] = /^kiseki:\/\/([^/@]*)(?:@([^/]*))?(\/.*)?$/is.exec(text) ?? [];
  if (namespace === undefined) throw invalid("expected kiseki://NAMESPACE[@SNAPSHOT]/PATH");
  if (namespace === "") throw invalid("the namespace is missing; write kiseki://NAMESPACE/PATH, and see: kiseki namespace list");
  if (!NAMESPACE_NAME_PATTERN.test(namespace))
    throw invalid("expected a namespace's name after kiseki:// (a to z, 0 to 9, and . _ - inside); give the node with --data-addr");
  if (snapshot !== null && !SNAPSHOT_NAME_PATTERN.test(snapshot))
    throw invalid("expected a snapshot's name after @ (letters, digits, and . _ : + - inside)");
  const path = nameOf(rest)
    .split("/")
    .filter((name) => name !== "" && name !== ".");
  if (path.includes("..")) throw invalid('write the path without ".."');
  if (path.some((name) => name.length > NAME_MAX_BYTES || name.includes("\0")))
    throw invalid(`a name has at most ${NAME_MAX_BYTES} bytes, none of them NUL`);
  return { namespace, snapshot, path };
}

/** A location in a command's arguments. */
export interface GivenLocation extends Location {
  /** Whether the path ends in a slash. As in a mount, it then has to be a directory, or a symbolic link to one. */
  readonly hasSlash?: boolean;
}

export function endsInSlash(text: string): boolean {
  return /\/\.?$/.test(text);
}

/** @throws CommandError */
export function parseGivenLocation(text: string): GivenLocation {
  return { ...parseLocation(text), hasSlash: endsInSlash(text) };
}

/** The root is its own parent. */
export function parentOf({ namespace, snapshot, path }: Location): Location {
  return { namespace, snapshot, path: path.slice(0, -1) };
}

export function formatLocation({ namespace, snapshot, path }: Location): string {
  return `kiseki://${namespace}${snapshot === null ? "" : `@${snapshot}`}/${textOf(path.join("/"))}`;
}
