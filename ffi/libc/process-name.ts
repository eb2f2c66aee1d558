import { dlopen } from "bun:ffi";

/** linux/prctl.h */
const PR_SET_NAME = 15;

const { prctl } = dlopen("libc.so.6", { prctl: { args: ["int", "ptr"], returns: "int" } }).symbols;

/** Sets the name that top and pgrep use, of which the kernel keeps 15 bytes. Call it on the main thread. */
export function nameProcess(name: string): void {
  prctl(PR_SET_NAME, Buffer.from(`${name}\0`));
}
