/** Lets a command work although its caller's directory was deleted, or is in a mount that hangs or was detached. */
import { CommandError, ExitStatus } from "../failure.ts";

/** Every user can enter this directory, and nobody can create or delete anything in it. */
const IMMUTABLE_DIRECTORY = "/proc/self/task";
/** An absolute path, a URL or location, or "-" for a standard stream. */
const INDEPENDENT_PATH = /^(?:\/|[a-z0-9]+:\/\/|-$)/i;

let isLost = false;

/** Call it before any path is resolved. */
export function guardWorkingDirectory(): void {
  // A shell accesses these directories as it starts, even if it runs in another one.
  delete process.env.PWD;
  delete process.env.OLDPWD;
  try {
    process.cwd();
  } catch {
    isLost = true;
    // Bun would resolve relative paths from the binary's directory instead, where a command could overwrite files.
    process.chdir(IMMUTABLE_DIRECTORY);
  }
}

/** @throws CommandError about `subject` if this process started without a working directory */
export function requireWorkingDirectory(subject: string): void {
  if (isLost)
    throw new CommandError(ExitStatus.failure, `${subject}: the working directory was deleted or unmounted; change to another one`);
}

/** @throws CommandError if the path is relative, and this process started without a working directory */
export function requireResolvable(path: string): void {
  if (!INDEPENDENT_PATH.test(path)) requireWorkingDirectory(path);
}
