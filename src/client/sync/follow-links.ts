/** Resolves the symbolic links in a location's path, as a mount of its namespace or snapshot would, but never out of it. */
import type { Attr, Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { formatLocation, type GivenLocation, type Location } from "./location.ts";
import type { OpenNamespaces } from "./open-locations.ts";
import { textOf } from "./tree.ts";

/** Linux's MAXSYMLINKS. */
const LINKS_MAX = 40;

/** A location without symbolic links above its last name, and the type of that entry. */
export interface Resolved {
  readonly location: Location;
  readonly type: number;
}

/** A location without symbolic links above its last name, for a path that need not exist. Its missing names are appended as they are. */
export interface Traced {
  readonly location: Location;
  /** The entry's type, or null if it does not exist. */
  readonly type: number | null;
  /** Why the entry does not exist: a name of the path or of a link's target is missing, or a parent is no directory. */
  readonly lacks?: "name" | "target" | "directory";
}

function refusal(given: Location, why: string): CommandError {
  return new CommandError(ExitStatus.failure, `${formatLocation(given)}: ${why}`);
}

/**
 * Resolves the links in a location that must exist. `followsLast`: also follow the link that the path names itself, as a final slash does.
 * @throws CommandError, FsError
 */
export async function followLinks(namespaces: OpenNamespaces, given: GivenLocation, followsLast: boolean): Promise<Resolved> {
  const { location, type, lacks } = await traceLinks(namespaces, given, followsLast);
  if (type === null && lacks !== "directory") throw refusal(given, "no such file or directory");
  if (type === null || (given.hasSlash === true && type !== FileType.DIRECTORY)) throw refusal(given, "not a directory");
  return { location, type };
}

/** @throws CommandError, FsError */
export async function traceLinks(namespaces: OpenNamespaces, given: GivenLocation, followsLast: boolean): Promise<Traced> {
  const { namespace, snapshot, hasSlash = false } = given;
  const refuse = (why: string): never => {
    throw refusal(given, why);
  };
  const vfs = namespaces.opened.filesystem;
  const typeOf = ({ mode }: Attr): number => mode & FileType.MASK;
  if (!(await namespaces.hasRoot(given))) return { location: { namespace, snapshot, path: given.path }, type: null, lacks: "name" };
  const root = { ino: (await namespaces.resolve({ ...given, path: [] })).ino, type: FileType.DIRECTORY };
  const walked: { name: Name; ino: number; type: number }[] = [];
  const pending = given.path.toReversed();
  const locationWith = (rest: readonly Name[]): Location => ({ namespace, snapshot, path: [...walked.map(({ name }) => name), ...rest] });
  const missing = (first: Name, lacks: NonNullable<Traced["lacks"]>): Traced => {
    const rest = [first, ...pending.toReversed()].filter((name) => name !== "" && name !== ".");
    return rest.includes("..") ? refuse("no such file or directory") : { location: locationWith(rest), type: null, lacks };
  };
  let [links, givenLeft] = [0, pending.length];
  for (let name = pending.pop(); name !== undefined; name = pending.pop()) {
    const parent = walked.at(-1) ?? root;
    if (parent.type !== FileType.DIRECTORY) return missing(name, "directory");
    const isGiven = pending.length < givenLeft;
    if (isGiven) givenLeft--;
    if (name === "" || name === ".") continue;
    if (name === "..") {
      if (walked.pop() === undefined) refuse("a symbolic link leads out of the namespace");
      continue;
    }
    const attr = await vfs.lookup(parent.ino, name);
    if (attr === null) return missing(name, isGiven ? "name" : "target");
    if (typeOf(attr) !== FileType.SYMLINK || (pending.length === 0 && !followsLast && !hasSlash)) {
      walked.push({ name, ino: attr.ino, type: typeOf(attr) });
      continue;
    }
    if (++links > LINKS_MAX) refuse("too many levels of symbolic links");
    const target = await vfs.readlink(attr.ino);
    if (target.startsWith("/")) refuse(`a symbolic link leads out of the namespace, to ${textOf(target)}`);
    for (const next of target.split("/").reverse()) pending.push(next);
  }
  return { location: locationWith([]), type: (walked.at(-1) ?? root).type };
}
