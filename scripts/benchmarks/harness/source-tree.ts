/** A tree of small files of natural sizes and names. */
import { join } from "node:path";
import { runOk, tempDirectory } from "#test/support/harness.ts";
import { giveToUser } from "./user.ts";

const REPO = join(import.meta.dir, "../../..");

/** Archives a directory of this repository. Returns the path of the archive, and the number of its files. */
export async function archiveOf(directory: string): Promise<{ archive: string; files: number }> {
  const archive = join(giveToUser(tempDirectory("archive-")), "tree.tar");
  await runOk("git", ["-C", REPO, "archive", "--output", archive, `HEAD:${directory}`]);
  return { archive, files: (await runOk("tar", ["-tf", archive])).split("\n").filter((name) => /[^/]$/.test(name)).length };
}
