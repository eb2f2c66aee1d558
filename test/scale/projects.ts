/** Projects of one tenant, and a job whose requests show whether it has a cache and write-behind. */
import { withNode } from "../../src/cli/shared/connect/with-node.ts";
import { mountArguments } from "../support/cli.ts";
import { KISEKI, runOk, TestMount, type TestNode } from "../support/harness.ts";
import { activityOf } from "../support/mount/request-counts.ts";

const FILL = `
import os, sys
top, count, size = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
for i in range(count):
    if i % 200 == 0: os.makedirs(f"{top}/d{i // 200}")
    path = f"{top}/d{i // 200}/f{i}"
    if size == 0: os.mknod(path)
    else:
        with open(path, "wb") as file: file.write(os.urandom(size))`;

export async function createProjects(node: TestNode, names: readonly string[]): Promise<void> {
  await withNode({ dataAddr: node.addr, credentials: await node.credentials("t") }, async (client) => {
    for (const name of names) await client.call("namespaceCreate", { name });
  });
}

/** Creates `count` files below a new directory, 200 in each subdirectory, and flushes them. */
export async function fill(top: string, count: number, bytes = 0): Promise<void> {
  await runOk("python3", ["-c", FILL, top, String(count), String(bytes)]);
  await runOk("sync", [top]);
}

/** Stats every file of a tree, and returns their number. */
export async function walk(top: string): Promise<number> {
  return (await runOk("find", [top, "-type", "f", "-size", "-100", "-printf", "."])).length;
}

/** Creates the input of jobRequests in the namespace `default`. */
export async function prepareJob(node: TestNode): Promise<void> {
  await using mount = await TestMount.mount(node);
  await fill(`${mount.path}/input`, 200, 100);
}

/** Reads 200 files three times, and writes 200. Returns the mount's requests to the node, without heartbeats. */
export async function jobRequests(mount: TestMount, project = mount.path): Promise<number> {
  const total = async (): Promise<number> => {
    const { ping: _, ...operations } = (await activityOf(mount.path)).node.operations;
    return Object.values(operations).reduce((sum, { latency }) => sum + latency.count, 0);
  };
  const before = await total();
  await runOk("bash", ["-c", 'cd "$0"/input/d0 && cat * * * >/dev/null', project]);
  await fill(`${project}/${crypto.randomUUID()}`, 200, 100);
  return (await total()) - before;
}

/** The tenant's leases, as kiseki status shows them. */
export async function leaseCount(node: TestNode): Promise<number> {
  return JSON.parse(await runOk(KISEKI, ["status", "--json", ...(await mountArguments(node))])).tenants[0].leases;
}
