import { homedir } from "node:os";
import { orDefault } from "#common/or-default.ts";

/** The user's home directory, or null if HOME is unset and the user has no account, as in a container with an arbitrary user id. */
export function homeDirectory(): string | null {
  return orDefault(null, homedir);
}
