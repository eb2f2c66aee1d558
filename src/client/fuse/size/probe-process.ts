/**
 * The body of `kiseki mount-probe`, which makes one system call on the mount at a time (probe.ts). Each message on its standard input is
 * "stat PATH", "lock PATH", "cache PATH" or "ping", and gets one line of output: the results, or -errno. The first line says that it has
 * started.
 *
 * It is a process of its own: a thread that waits for its own mount cannot be killed, and would keep a crashed mount process from exiting.
 */
import { writeSync } from "node:fs";
import { basename } from "node:path";
import { POLLIN } from "#ffi/libc/constants.ts";
import { cachedAttributes, copyMount, removeAttribute, resolveName } from "#ffi/libc/directories.ts";
import { close, poll, read } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { pollfd } from "#ffi/libfuse3/layout.ts";

const STDIN = 0;
const STDOUT = 1;
const FOREVER = -1;
const MESSAGE_MAX_BYTES = 1024;

/** Looks up a name in the mount's root. An unmount may come meanwhile, so the lookup uses a detached copy if this process may create one. */
function cacheName(mountpoint: string, name: string): void {
  const copy = copyMount(mountpoint);
  if (copy < 0) {
    cachedAttributes(`${mountpoint}/${name}`);
    return;
  }
  resolveName(copy, Buffer.from(`${name}\0`));
  close(copy);
}

/** Returns at the end of the input. */
export function runProbe(mountpoint: string): void {
  using message = new MappedMemory(MESSAGE_MAX_BYTES);
  using input = new MappedMemory(pollfd.SIZE);
  input.view.setInt32(pollfd.fd, STDIN, true);
  input.view.setInt16(pollfd.events, POLLIN, true);
  writeSync(STDOUT, "0\n");
  for (;;) {
    if (poll(input.address, 1, FOREVER) <= 0) continue;
    const length = read(STDIN, message.address, message.length);
    if (length <= 0) return;
    const [call, name = ""] = message.bytes.toString("latin1", 0, length).split(" ");
    const path = `${mountpoint}/${name}`;
    if (call === "cache") cacheName(mountpoint, name);
    const results = call === "stat" ? cachedAttributes(path) : [call === "lock" ? removeAttribute(path, basename(path)) : 0];
    writeSync(STDOUT, `${results.join(" ")}\n`);
  }
}
