/** Another application fills etcd to its quota, and the nodes cannot free space: the errors that clients get, and the recovery. */

import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { dentryKey } from "#common/protocol/model/record-keys.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { etcdOf } from "../cluster-file.ts";
import { startEtcd, testClusterFile } from "../testing/etcd.ts";

const TIMEOUT_MS = 90_000;
const QUOTA_BYTES = 4 * 1024 * 1024;

const directory = mkdtempSync(join(tmpdir(), "kiseki-full-"));
const etcd = await startEtcd(join(directory, "etcd"), ["--quota-backend-bytes", String(QUOTA_BYTES)]);
const nodes: TestNode[] = [];
afterAll(async () => {
  for (const node of nodes) await node.stop();
  etcd.process.kill("SIGKILL");
  await etcd.process.exited;
  rmSync(directory, { recursive: true });
});

test(
  "while etcd is full, changes fail with no_space and reads work; with free space all nodes resume, also one that started meanwhile",
  async () => {
    const file = await testClusterFile(etcd.url, directory, 3);
    const others = etcdOf(file);
    const node = await TestNode.start({ cluster: { file, node: "a", address: null } });
    nodes.push(node);
    const client = await node.client("t");
    let id = 0;
    const commit = async (): Promise<void> => {
      const value = new Uint8Array(16).fill(++id);
      const puts = [{ key: dentryKey(1, value), link: 5, chunks: [], value }];
      await client.call("commit", { ns: "default", delta: makeDelta(id, { puts }) });
    };
    const count = async (): Promise<number> =>
      (await client.call("range", { ns: "default", from: new Uint8Array(1), to: new Uint8Array(0), limit: 100 })).response.records.length;
    await commit();
    let keys = 0;
    const fill = async (bytes: number): Promise<void> => {
      for (; ; keys++) await others.txn([], [{ put: `others/${keys}`, value: new Uint8Array(bytes) }]);
    };
    // Free pages count towards the quota too, so etcd is full only when a defragmentation gains nothing.
    // A refusal raises the alarm, which refuses small values too. They need rounds of their own to fill the space of the node's probe.
    for (const bytes of [64 * 1024, 1_024]) {
      for (let before = -1; keys > before;) {
        before = keys;
        await others.freeSpace();
        await fill(bytes).catch(() => undefined);
      }
    }

    // The node's changes are under way when etcd refuses them, or come later.
    const refused = await Promise.allSettled([commit(), commit()]);
    expect(refused.map((one) => one.status === "rejected" && one.reason.code)).toEqual(["no_space", "no_space"]);
    await expect(commit()).rejects.toMatchObject({ code: "no_space" });
    expect(await count()).toBe(1);
    const starting = TestNode.start({ cluster: { file, node: "b", address: null } }).then((started) => nodes.push(started));

    await others.txn([], [{ remove: "others/", end: "others0" }]);
    others.close();
    await until(
      () =>
        commit().then(
          () => true,
          () => false,
        ),
      "etcd to take changes",
    );
    expect(await count()).toBe(2);
    await starting;
  },
  TIMEOUT_MS,
);
