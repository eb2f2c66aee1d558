/**
 * Runs a mount from a copy of the binary in memory, if the file is on the mount itself or on a remote filesystem. The kernel reads a binary
 * page by page for as long as it runs, so any instruction could wait for that filesystem.
 */
import { closeSync, openSync, readSync, writeFileSync } from "node:fs";
import { closing } from "#common/closing.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { ownCommand, type Program } from "#common/process/lifecycle/own-command.ts";
import { controlGroupLimits } from "#common/process/system/machine-size.ts";
import type { PathPlaces } from "#common/process/system/path-places.ts";
import { MIB } from "#common/protocol/limits.ts";
import { memfdCreate } from "#ffi/libc/libc.ts";

/** The copy takes over 100 MiB that the kernel cannot reclaim. A job with a lower memory limit runs a remote binary from its file. */
const MEMORY_MIN_BYTES = 2_048 * MIB;
/** The limit of memfd_create(2). */
const NAME_MAX_BYTES = 249;

/** All mounts of `kiseki mount --replace --all` share one copy. */
let copyPath: string | undefined;

/** @throws CommandError if the binary is inside the mount, and this system cannot run a copy */
export function programOutside(places: PathPlaces, mountpoint: string): Program {
  const [binary, ...script] = ownCommand();
  const original: Program = { command: [binary, ...script], argv0: binary };
  const place = places.of(binary);
  if (place === "local" || (place === "remote" && controlGroupLimits().memoryBytes < MEMORY_MIN_BYTES)) return original;
  try {
    copyPath ??= copyToMemory(binary);
    return { command: [copyPath, ...script], argv0: binary };
  } catch (cause) {
    if (place === "remote") return original;
    const why = `${binary} is inside the mountpoint ${mountpoint}, and cannot be run from memory (${messageOf(cause)})`;
    throw new CommandError(ExitStatus.failure, `${why}; copy it to a local disk, and run it there`, { cause });
  }
}

/** Returns the path of the copy. @throws the system's error */
function copyToMemory(binary: string): string {
  // `kiseki umount --force` recognizes a mount's process by the end of this name.
  const copy = memfdCreate(Buffer.byteLength(binary) <= NAME_MAX_BYTES ? binary : binary.slice(binary.lastIndexOf("/")));
  try {
    copyOwnBinary(copy);
    const path = `/proc/self/fd/${copy}`;
    // vm.memfd_noexec or a security module may forbid this.
    if (!Bun.spawnSync([path, "--version"]).success) throw new Error("the copy does not start");
    return path;
  } catch (error) {
    closeSync(copy);
    throw error;
  }
}

function copyOwnBinary(target: number): void {
  using source = closing(openSync("/proc/self/exe", "r"));
  const buffer = Buffer.alloc(MIB);
  for (let bytes = readSync(source.fd, buffer); bytes > 0; bytes = readSync(source.fd, buffer))
    writeFileSync(target, buffer.subarray(0, bytes));
}
