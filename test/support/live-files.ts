/** Reading files that another process is writing. */
import { readFileSync } from "node:fs";

/** Returns the file's text, or "" if the file does not exist at this moment. */
export function textOrEmpty(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return "";
    throw error;
  }
}

/** Returns the complete lines of a log. A read can end within the line that is being appended. */
export function wholeLines(log: string): string[] {
  return log.split("\n").slice(0, -1);
}
