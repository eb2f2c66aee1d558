/** The ordinary user who mounts and runs the applications in some tables, as a job's user does. */
import { chmodSync, chownSync, realpathSync } from "node:fs";
import { basename, join } from "node:path";
import { onCleanUp, runOk, tempDirectory } from "#test/support/harness.ts";

/** The user nobody. fusermount3 refuses a user that /etc/passwd lacks. */
const USER_ID = 65_534;
/** The words that run a command as the user, who may not be able to enter root's home or the current directory. */
export const AS_USER = ["setpriv", `--reuid=${USER_ID}`, `--regid=${USER_ID}`, "--clear-groups", "env", "--chdir=/", "HOME=/"];

/** Says who runs the applications on a filesystem, or on a file in it. */
export interface Caller {
  /** Whether that is the ordinary user. Otherwise it is root, who may not enter a user's mount. */
  readonly asUser?: boolean | undefined;
}

/** Makes the user the owner of `path`, and returns `path`. */
export function giveToUser(path: string): string {
  chownSync(path, USER_ID, USER_ID);
  return path;
}

const linked = new Map<string, Promise<string>>();

async function link(path: string): Promise<string> {
  const directory = tempDirectory("readable-");
  const forget = (): void => void linked.delete(path);
  onCleanUp({ end: forget, endNow: forget });
  chmodSync(directory, 0o755);
  const target = join(directory, basename(path));
  // Hard links take no time, and share their pages with the original. They cannot cross filesystems.
  await runOk("sh", ["-c", 'cp -alT "$1" "$2" || cp -aT "$1" "$2"', "sh", realpathSync(path), target]);
  return target;
}

/** A path at which the user can read a file or tree until cleanUp(). The clone and the cache of tools may be in root's home. */
export function readable(path: string): Promise<string> {
  return linked.getOrInsertComputed(path, link);
}
