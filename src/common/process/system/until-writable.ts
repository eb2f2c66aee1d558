import { randomUUID } from "node:crypto";
import { rmdir } from "node:fs/promises";
import { join } from "node:path";

/**
 * Resolves when a change in the directory would not hang. It waits off the main thread, changes nothing, and never rejects. rmdir(2) waits
 * for a frozen filesystem before it looks the name up, and only a server can say that a random name is missing.
 */
export async function untilWritable(directory: string): Promise<void> {
  await rmdir(join(directory, `.kiseki-${randomUUID()}`)).catch(() => undefined);
}
