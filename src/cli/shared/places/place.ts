/** A file or directory that a command's argument names. in-mount.ts reaches it through a mount, and at-location.ts as a client of its own. */
import type { Stats } from "node:fs";
import type { z } from "zod";
import type { FileInfo } from "#client/control/mount-view.ts";
import type { CommandProgress, UserCommand } from "#client/control/user-commands.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";

export interface Subject {
  /** An absolute path or a location, in path-text.ts's encoding. */
  readonly path: string;
}

export interface TreeEntry extends Subject {
  readonly stat: Pick<Stats, "ino" | "nlink" | "uid" | "gid" | "size" | "blocks" | "isFile" | "isDirectory">;
}

export type TreeCommand = Exclude<UserCommand, { command: "quota" | "subdir" | "info" }>;

/** Executes commands on some files. */
export interface Channel extends Disposable {
  /** The path of a file, in the form of a command. */
  relative(subject: Subject): string;
  /** Converts a path in a response to an absolute path. */
  absolute(path: string): string;
  send<S extends z.ZodType>(command: TreeCommand, schema: S, onProgress?: (progress: CommandProgress) => void): MaybePromise<z.output<S>>;
}

export interface Place {
  readonly top: TreeEntry;
  readonly isMounted: boolean;
  /** The entries of a directory at or below `top` that are on its filesystem. It reports those that fail, and leaves them out. */
  pagesOf(directory: TreeEntry): Iterable<readonly TreeEntry[]> | AsyncIterable<readonly TreeEntry[]>;
  /** The channel for a file, and the others in its directory. */
  channelTo(file: Subject): Channel;
  /** The file information of `top`. */
  info(): Promise<FileInfo>;
}

export interface PlaceAccess {
  /** Follow a final symbolic link. */
  readonly follow?: boolean;
  readonly writes?: boolean;
}
