/** The arguments, environment and descriptors that kiseki run passes unchanged from its caller to the command. */
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { setCloseOnExec } from "#ffi/libc/spawn.ts";

/** Descriptors that the runtime opens for itself. */
const RUNTIME_FILE = /^(anon_inode:|\/proc\/|\/dev\/urandom$)/;

/** Returns bytes, because process.argv and process.env replace invalid UTF-8. */
export function ownStrings(file: "cmdline" | "environ"): Buffer[] {
  const strings = readFileSync(`/proc/self/${file}`, "latin1").split("\0").slice(0, -1);
  return strings.map((string) => Buffer.from(string, "latin1"));
}

/** The runtime marks inherited descriptors close-on-exec at start. Commands need them: MPI's PMI_FD, make's jobserver, the shell's <(...). */
export function passOnDescriptors(): void {
  for (const name of readdirSync("/proc/self/fd")) {
    try {
      if (!RUNTIME_FILE.test(readlinkSync(`/proc/self/fd/${name}`))) setCloseOnExec(Number(name), false);
    } catch {
      // The descriptor of the listing itself.
    }
  }
}
