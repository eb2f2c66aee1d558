/**
 * Runs a node that root starts as the user whose data directory it is. Handing the files over at the end, as shorter commands do, is not
 * enough: a node may be killed, and a cluster's other nodes read its chunks meanwhile.
 */
import { existsSync } from "node:fs";
import { type Owner, otherOwnerOf } from "#common/process/hand-over.ts";
import { ownCommand, servingEnvironment } from "#common/process/lifecycle/own-command.ts";
import { Capability, keepCapabilities } from "#ffi/libc/capabilities.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";

/** With these capabilities, root's command line still works: its credentials, its log file, a low port and a fabric's locked memory. */
const CAPABILITIES = [
  Capability.DAC_OVERRIDE,
  Capability.FOWNER,
  Capability.NET_BIND_SERVICE,
  Capability.IPC_LOCK,
  Capability.SYS_RESOURCE,
];

/** Switches to the owner's user and group. Returns false if the system refuses, as a container may. */
function changeUser({ uid, gid }: Owner): boolean {
  if (!keepCapabilities(CAPABILITIES)) return false;
  try {
    process.setgid?.(gid);
    process.setuid?.(uid);
    return true;
  } catch {
    return false;
  }
}

/** Returns only if this process keeps its user. @throws system errors */
export function becomeNodeUser(dataDir: string): void {
  const { database } = new DataDirectory(dataDir);
  // A node that has always run as root stays so, whoever has created its directory.
  const path = [database, dataDir].find((one) => existsSync(one));
  const owner = path === undefined ? null : otherOwnerOf(path);
  if (owner === null) return;
  if (!changeUser(owner)) {
    const remedy = `before that user starts it again, run: chown -R ${owner.uid}:${owner.gid} ${dataDir}`;
    process.stderr.write(`kiseki: warning: this node cannot run as the owner of its data directory; ${remedy}\n`);
    return;
  }
  // Only this thread has kept the capabilities. In a new image, all threads and chunk servers inherit them.
  const command = ownCommand();
  process.execve?.(command[0], [...command, ...process.argv.slice(2)], servingEnvironment());
}
