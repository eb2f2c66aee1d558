/** Tells a kiseki:// location from a local path, without loading the client. */
import { existsSync } from "node:fs";

export const PLACE_HELP = "a path in a mount, or kiseki://NAMESPACE[@SNAPSHOT]/PATH";

/**
 * Whether `text` is a location, for commands that usually take paths. A location is also a relative path, and remains one where a
 * directory "kiseki:" exists.
 */
export function namesLocation(text: string): boolean {
  const scheme = /^(kiseki:)\/\//i.exec(text)?.[1];
  return scheme !== undefined && !existsSync(scheme);
}

/** Whether all arguments are paths, for commands that usually take locations. */
export function areAllPaths(texts: readonly string[]): boolean {
  return texts.length > 0 && !texts.some((text) => /^kiseki:/i.test(text));
}
