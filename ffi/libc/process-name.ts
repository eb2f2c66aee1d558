import { dlopen } from "bun:ffi";

/** linux/prctl.h */
const PR_SET_NAME = 15;

/** Names the calling thread. The kernel keeps 15 bytes, and top and pgrep show the main thread's name for the process. */
export function nameProcess(name: string): void {
  const { prctl } = dlopen("libc.so.6", { prctl: { args: ["int", "ptr"], returns: "int" } }).symbols;
  prctl(PR_SET_NAME, Buffer.from(`${name}\0`));
}
