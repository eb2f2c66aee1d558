/** A cluster whose chunks are in a shared directory. */
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readdirSync, renameSync, rmdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { startEtcd, testClusterFile } from "#node/cluster/testing/etcd.ts";
import { TestNode } from "#node/testing/node.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-shared-directory-"));
const etcd = await startEtcd(join(directory, "etcd"));
afterAll(async () => {
  etcd.process.kill("SIGKILL");
  await etcd.process.exited;
  rmSync(directory, { recursive: true });
});

test("a node refuses the empty mount point of the shared directory, and starts once the directory is back", async () => {
  const file = await testClusterFile(etcd.url, directory, 1);
  const options = { dataDir: join(directory, "a"), cluster: { file, node: "a", address: null } };
  const first = await TestNode.start(options);
  const client = await first.client("t");
  await client.call("namespaceList", {});
  await client.close();
  await first.node.stop();

  renameSync(file.chunks, `${file.chunks}-unmounted`);
  mkdirSync(file.chunks);
  const outcome = await TestNode.start(options).then(({ node }) => node.stop(), String);
  expect([outcome, readdirSync(file.chunks)]).toEqual([expect.stringContaining("the chunks are not there"), []]);

  rmdirSync(file.chunks);
  renameSync(`${file.chunks}-unmounted`, file.chunks);
  await (await TestNode.start(options)).stop();
});
