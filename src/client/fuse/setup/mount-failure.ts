/** Explains why libfuse could not mount. */
import { close, duplicate, read, replaceInherited, seqpacketPair } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { MountError } from "./mount-error.ts";

const STDERR = 2;
/** A message names at most two paths. */
const MESSAGE_MAX_BYTES = 8_192;

/** What a container needs. Docker's AppArmor profile, the default on Debian and Ubuntu, denies mount(2) even with the capability. */
export const CONTAINER_FLAGS = "--device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined";

/** Runs `mount`, and adds to `complaints` what fusermount3 prints. libfuse starts that program for a user who may not mount. */
export function withFusermountOutput(complaints: string[], mount: () => boolean): boolean {
  const [inner, outer] = seqpacketPair();
  const saved = duplicate(STDERR);
  try {
    replaceInherited(inner, STDERR);
    return mount();
  } finally {
    replaceInherited(saved, STDERR);
    // A foreground mount logs to the same descriptor.
    for (const line of readAll(outer).split("\n")) if (/^[^{]/.test(line) && !complaints.includes(line)) complaints.push(line);
    for (const fd of [inner, outer, saved]) close(fd);
  }
}

function readAll(socket: number): string {
  using buffer = new MappedMemory(MESSAGE_MAX_BYTES);
  let text = "";
  for (;;) {
    const length = read(socket, buffer.address, buffer.length);
    if (length <= 0) return text;
    text += buffer.bytes.toString("utf8", 0, length);
  }
}

/** The error for a failed mount. `complaints`: the messages of libfuse and fusermount3. */
export function mountFailure(mountpoint: string, complaints: readonly string[]): MountError {
  const detail = complaints.join("; ");
  const refusal = (remedy: string): MountError =>
    new MountError("permission", `${mountpoint}: no permission to mount (${detail}): ${remedy}`);
  if (/fusermount3: mount failed: Permission denied/.test(detail)) {
    // Ubuntu has this profile from 25.04 on.
    return refusal(
      "if AppArmor confines fusermount3, mount below your home, /mnt or /tmp, or allow this directory in /etc/apparmor.d/local/fusermount3",
    );
  }
  if (/not permitted|permission denied/i.test(detail)) return refusal(`run as root, and in a container with ${CONTAINER_FLAGS}`);
  if (/No such device|fuse device not found/i.test(detail)) {
    return new MountError("no-device", `${mountpoint}: the kernel has no FUSE (${detail}): load its module (modprobe fuse)`);
  }
  const remedy = /username/.test(detail) ? ": give this user an entry in passwd, or mount in a user namespace (unshare -Urm)" : "";
  return new MountError("failed", `${mountpoint}: mounting failed (${detail || "no reason was given"})${remedy}`);
}
