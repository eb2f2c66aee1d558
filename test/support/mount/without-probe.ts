/** A mount whose probe cannot find it, because its parent directory was renamed. */
import { renameSync } from "node:fs";
import { join } from "node:path";
import { allowWarnings, KISEKI, onCleanUp, TestMount, type TestNode, tempDirectory } from "../harness.ts";

/** `upgrade` is a shell command for a live upgrade. A command cannot find the mount either, so it undoes the rename for a moment. */
export async function mountWithoutProbe(node: TestNode, tenant?: string): Promise<{ path: string; upgrade: string }> {
  allowWarnings("cannot reach the mount by its path");
  const directory = tempDirectory();
  const [former, renamed] = [join(directory, "former"), join(directory, "renamed")];
  const { path } = await TestMount.mount(node, { tenant, path: join(former, "mnt") });
  renameSync(former, renamed);
  const restore = () => renameSync(renamed, former);
  onCleanUp({ end: restore, endNow: restore });
  const upgrade = `mv '${renamed}' '${former}'; trap "mv '${former}' '${renamed}'" EXIT; '${KISEKI}' mount --replace '${path}'`;
  return { path: join(renamed, "mnt"), upgrade };
}
