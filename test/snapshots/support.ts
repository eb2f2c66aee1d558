/** Helpers of the snapshot suites. */
import { KISEKI, runOk, TestMount, type TestNode } from "../support/harness.ts";

export const sh = (mount: TestMount, script: string): Promise<string> => runOk("bash", ["-ec", script], { cwd: mount.path });

export const snapshot = (command: string, mount: TestMount, ...args: string[]): Promise<string> =>
  runOk(KISEKI, ["snapshot", command, mount.path, ...args]);

/** The names, attributes and content of a mount's files. */
export const treeOf = (mount: TestMount): Promise<string> =>
  sh(mount, "find . -type f -print0 | sort -z | xargs -0r cksum; find . -printf '%P %m %y %n %s %T@ %l\\n' | sort");

/** The tree of a snapshot, as a new mount shows it. */
export async function snapshotTree(node: Pick<TestNode, "addr" | "credentials">, name: string, namespace = "default"): Promise<string> {
  await using mount = await TestMount.mount(node, { namespace, args: ["-o", `snapshot=${name}`] });
  const tree = await treeOf(mount);
  // Disposing kills the mount, whose session would then keep the snapshot from being deleted.
  await mount.unmount();
  return tree;
}
