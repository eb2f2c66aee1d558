import { runOk } from "#test/support/harness.ts";

export async function versionOf(binary: string): Promise<{ version: string; commit: string }> {
  const [version = "", commit = ""] = (await runOk(binary, ["--version"])).replace("commit: ", "").split("\n");
  return { version, commit };
}
