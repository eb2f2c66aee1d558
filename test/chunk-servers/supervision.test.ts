/** Chunk servers in child processes, under real mounts. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, TestMount, TestNode } from "../support/harness.ts";
import { isRunning } from "../support/node/test-node.ts";

setDefaultTimeout(120_000);
afterAll(cleanUp);

const MIB = 2 ** 20;
const TWO = ["--chunk-servers", "2"];
const content = randomBytes(96 * MIB);

const bytesRead = (pid: number): number => Number(/rchar: (\d+)/.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1]);

test("chunk servers serve the reads of a node's own disk, and end with their node", async () => {
  const node = await TestNode.start({ args: TWO });
  {
    await using writer = await TestMount.mount(node);
    await writeFile(`${writer.path}/file`, content);
  }
  const servers = node.serverPids;
  {
    await using reader = await TestMount.mount(node);
    expect((await readFile(`${reader.path}/file`)).equals(content)).toBe(true);
  }
  expect(servers.map((pid) => bytesRead(pid) > 8 * MIB)).toEqual([true, true]);
  await node.kill();
  expect(servers.filter(isRunning)).toEqual([]);
});

test("the chunk servers of a cluster serve its shared directory", async () => {
  const cluster = await TestCluster.start({ names: ["a", "b"], serve: (name) => (name === "a" ? TWO : []) });
  {
    await using writer = await TestMount.mount(cluster);
    await writeFile(`${writer.path}/file`, content);
  }
  await using reader = await TestMount.mount(cluster);
  expect((await readFile(`${reader.path}/file`)).equals(content)).toBe(true);
  expect(cluster.node("a").serverPids.map((pid) => bytesRead(pid) > 4 * MIB)).toEqual([true, true]);
});
