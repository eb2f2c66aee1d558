import { constants, fchownSync, openSync, statSync } from "node:fs";
import { dirname } from "node:path";

const { O_APPEND, O_CREAT, O_EXCL, O_NOFOLLOW, O_RDWR, O_WRONLY } = constants;
/** The flags of open(2) for "a", "wx" and "r+". Each creates the file. */
const FLAGS = { a: O_WRONLY | O_CREAT | O_APPEND, wx: O_WRONLY | O_CREAT | O_EXCL, "r+": O_RDWR | O_CREAT } as const;

/**
 * Opens a file with mode 0600. If root opens it, it goes to the directory's owner, since the storage node may run as that user.
 * @throws the system's error; ELOOP for a symbolic link, through which that user could gain a file of root's
 */
export function openOwned(path: string, flags: keyof typeof FLAGS): number {
  const fd = openSync(path, FLAGS[flags] | O_NOFOLLOW, 0o600);
  if (process.geteuid?.() === 0) {
    const { uid, gid } = statSync(dirname(path));
    fchownSync(fd, uid, gid);
  }
  return fd;
}
