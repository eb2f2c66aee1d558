import { homedir } from "node:os";

/** The user's home directory, or null if HOME is unset and the user has no account, as in a container with an arbitrary user id. */
export function homeDirectory(): string | null {
  try {
    return homedir();
  } catch {
    return null;
  }
}
