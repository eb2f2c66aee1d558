/** Lists and deletes this user's kept pools. Neither needs a node. */
import { basename, dirname } from "node:path";
import { deleteUnused } from "#client/cache/kept/kept-deletion.ts";
import { KEPT_ID_PATTERN } from "#client/cache/kept/kept-directory.ts";
import { ownDirectories } from "#client/cache/kept/own-directories.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import { keptOriginText, keptPoolJson, keptUseText } from "../shared/output/kept-pools.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import type { PoolFilter } from "./pools.ts";

/** `given` is cache_shared. Resolves to the number of pools. */
export async function showKept(given: string | null, { tenant, id }: PoolFilter, json: boolean): Promise<number> {
  let count = 0;
  using opened = new DisposableStack();
  for (const directory of await ownDirectories(given, opened)) {
    for (const entry of await directory.list()) {
      if ((tenant !== null && entry.head !== null && entry.head.tenant !== tenant) || (id !== undefined && entry.id !== id)) continue;
      count++;
      const lines = [
        `kept pool ${entry.id}  ${keptOriginText(entry)}, in ${printable(directory.path)}`,
        `  ${entry.state.padEnd(10)}  ${keptUseText(entry)}`,
      ];
      process.stdout.write(`${json ? JSON.stringify(keptPoolJson(entry)) : lines.join("\n")}\n`);
    }
  }
  return count;
}

/** `text` is the pool's id, or the path that --keep has printed. @throws CommandError */
export async function deleteKept(given: string | null, text: string): Promise<void> {
  const id = basename(text).toLowerCase();
  if (!KEPT_ID_PATTERN.test(id)) throw usageError(`--delete-kept ${text}: expected 32 hexadecimal digits; see: kiseki stage --status`);
  using opened = new DisposableStack();
  for (const directory of await ownDirectories(text.includes("/") ? dirname(text) : given, opened)) {
    const entry = (await directory.list()).find((each) => each.id === id);
    if (entry === undefined) continue;
    const users = await deleteUnused(directory, entry.path);
    if (users.length > 0)
      throw new CommandError(ExitStatus.failure, `kept pool ${id} is in use by ${users.join(", ")}; try again when that has ended`);
    process.stdout.write(`kiseki: deleted kept pool ${id}, ${humanBytes(entry.bytes)}\n`);
    return;
  }
  throw new CommandError(
    ExitStatus.failure,
    `you have no kept pool ${id}; give its directory with --cache-shared, and see: kiseki stage --status`,
  );
}
