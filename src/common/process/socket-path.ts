/** Works around the 107-byte limit of sockaddr_un (unix(7)), which a pool's path alone can exceed. */
import { closeSync, constants, openSync } from "node:fs";
import { basename, dirname } from "node:path";

/** Calls `use` with a short path to the same file, through a descriptor of its directory. */
export function withSocketPath<T>(path: string, use: (short: string) => T): T {
  const directory = openSync(dirname(path), constants.O_RDONLY | constants.O_DIRECTORY);
  let result: T;
  try {
    result = use(`/proc/self/fd/${directory}/${basename(path)}`);
  } catch (error) {
    closeSync(directory);
    throw error;
  }
  if (result instanceof Promise) {
    result.finally(() => closeSync(directory)).catch(() => undefined);
  } else {
    closeSync(directory);
  }
  return result;
}
