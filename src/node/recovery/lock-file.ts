import { closeSync } from "node:fs";
import { openOwned } from "#common/process/owned-file.ts";
import { tryLock } from "#ffi/libc/flock.ts";

/** Keeps a second command out until the result is disposed. @throws Error with the message `refusal`; system errors */
export function lockFile(path: string, refusal: string): Disposable {
  const fd = openOwned(path, "a");
  if (tryLock(fd)) return { [Symbol.dispose]: () => closeSync(fd) };
  closeSync(fd);
  throw new Error(refusal);
}
