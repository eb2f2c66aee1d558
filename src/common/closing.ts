import { closeSync } from "node:fs";

/** Wraps a file descriptor for `using`, which closes it at the end of the block. */
export function closing(fd: number): Disposable & { readonly fd: number } {
  return { fd, [Symbol.dispose]: () => closeSync(fd) };
}
