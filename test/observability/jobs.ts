/** Jobs with a labelled grant and a mount of their own, and the commands that observe them. */
import { KISEKI, onCleanUp, runOk, TestMount, type TestNode } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";

export async function mountJob(node: TestNode, label: string, args: string[] = []): Promise<TestMount> {
  const { file } = await issueGrantFile(node, await node.credentials("t"), "--label", label);
  return await TestMount.mount({ addr: node.addr, credentials: async () => file }, { args });
}

/** Runs a command until it is disposed of. */
export function background(...command: string[]): Bun.Subprocess {
  const child = Bun.spawn(command, { stdio: ["ignore", "ignore", "inherit"] });
  const end = (): void => child.kill("SIGKILL");
  onCleanUp({ end, endNow: end });
  return child;
}

/** The objects that a command prints with --json. */
export async function objectsOf(...args: string[]) {
  const lines = (await runOk(KISEKI, [...args, "--json"])).split("\n");
  return lines.filter((line) => line !== "").map((line) => JSON.parse(line));
}
