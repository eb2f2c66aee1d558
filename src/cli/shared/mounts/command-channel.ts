/** Sends commands through a directory of a mount, as any user of that mount may (client/control/user-commands.ts). */
import { closeSync, constants, openSync } from "node:fs";
import { getSystemErrorName } from "node:util";
import type { z } from "zod";
import { understood } from "#client/control/client.ts";
import { ProcessTooOld } from "#client/control/control.ts";
import {
  CommandIoctl,
  type CommandProgress,
  FRAME_BYTES,
  FRAME_HEADER_BYTES,
  type UserCommand,
  type UserResponse,
  userResponseSchema,
  WRITE_PROOF_XATTR,
} from "#client/control/user-commands.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { mountOf, readMounts } from "#common/process/system/mountinfo.ts";
import { dirname, pathBytes, pathText } from "#common/protocol/codec/path-text.ts";
import { ioctl } from "#ffi/libc/libc.ts";
import { lsetxattr } from "#ffi/libc/xattr.ts";
import type { Channel, Subject } from "../places/place.ts";

const REASONS: Readonly<Record<string, string>> = {
  EACCES: "permission denied",
  ENOENT: "no such file or directory",
  EROFS: "the mount is read-only; use one that is writable",
  ENOTTY: new ProcessTooOld().message,
  ENOTCONN: "the mount's process has ended; mount again",
  ENODATA: "the mount's process was replaced meanwhile; try again",
  EINTR: "interrupted",
  EIO: "input/output error; see the mount's log",
};

/** Errors of open(2) after which the directory above is tried. */
const PASSED_OVER: ReadonlySet<string> = new Set(["ENOENT", "ENOTDIR", "EACCES", "ELOOP", "ENAMETOOLONG"]);

export class CommandChannel implements Channel {
  readonly #subject: string;
  /** The directory's path, without a final slash. */
  readonly #directory: string;
  readonly #fd: number;

  /** Opens the deepest directory that the user may read and that is at or above all the paths, which need not exist. @throws CommandError */
  constructor(first: Subject, ...others: Subject[]) {
    this.#subject = first.path;
    const mounts = readMounts();
    const own = mountOf(first.path, mounts);
    const foreign = others.find(({ path }) => mountOf(path, mounts) !== own);
    if (foreign !== undefined) throw new CommandError(ExitStatus.failure, `${foreign.path}: not in the same mount as ${first.path}`);
    for (let at = first.path; ; at = dirname(at)) {
      const directory = at.replace(/\/$/, "");
      const fd = others.every(({ path }) => `${path}/`.startsWith(`${directory}/`)) ? this.#open(at) : null;
      if (fd !== null) {
        this.#directory = directory;
        this.#fd = fd;
        return;
      }
      if (at === own?.mountpoint || at === "/") throw this.#failure("EACCES");
    }
  }

  #open(path: string): number | null {
    try {
      return openSync(pathBytes(path), constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW);
    } catch (error) {
      const { code = "" } = error as NodeJS.ErrnoException;
      if (PASSED_OVER.has(code)) return null;
      throw this.#failure(code);
    }
  }

  /** One of the constructor's paths, in the form of a command. */
  relative({ path }: Subject): string {
    return pathBytes(path.slice(this.#directory.length).replace(/\/$/, "")).toString("latin1");
  }

  /** A path of a response, in the form of path-text.ts. */
  absolute(path: string): string {
    return this.#directory + pathText(Buffer.from(path, "latin1"));
  }

  /** Blocks until the command has ended. `onProgress` is for a command with a job. @throws CommandError */
  send<S extends z.ZodType>(command: UserCommand, schema: S, onProgress?: (progress: CommandProgress) => void): z.output<S> {
    for (;;) {
      const { result, error, progress, prove } = this.#exchange(command);
      if (error !== undefined) throw new CommandError(ExitStatus.failure, `${this.#subject}: ${error}`);
      if (prove !== undefined && "job" in command && command.job !== undefined) this.#prove(prove, command.job);
      else if (progress === undefined) return understood(schema, result);
      else onProgress?.(progress);
    }
  }

  /** The mount reports the entries of a directory for which this fails. */
  #prove(directories: readonly string[], job: string): void {
    for (const path of directories) lsetxattr(pathBytes(this.absolute(path) || "/"), WRITE_PROOF_XATTR, Buffer.from(job));
  }

  #exchange(command: UserCommand): UserResponse {
    const frame = Buffer.alloc(FRAME_BYTES);
    const request = Buffer.from(JSON.stringify(command));
    if (request.copy(frame, FRAME_HEADER_BYTES) < request.length) throw this.#failure("ENAMETOOLONG");
    frame.writeUInt32LE(request.length);
    const parts: Buffer[] = [];
    do {
      const status = ioctl(this.#fd, parts.length === 0 ? CommandIoctl.SEND : CommandIoctl.FETCH, frame);
      if (status < 0) throw this.#failure(getSystemErrorName(status));
      parts.push(Buffer.from(frame.subarray(FRAME_HEADER_BYTES, FRAME_HEADER_BYTES + frame.readUInt32LE(0))));
    } while (frame.readUInt32LE(4) > 0);
    return understood(userResponseSchema, JSON.parse(Buffer.concat(parts).toString()));
  }

  #failure(code: string): CommandError {
    return new CommandError(ExitStatus.failure, `${this.#subject}: ${REASONS[code] ?? `the request to the mount failed (${code})`}`);
  }

  [Symbol.dispose](): void {
    closeSync(this.#fd);
  }
}
