import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { issueForTenant } from "#common/pki/cluster.ts";
import { TransportError } from "#common/protocol/errors.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { TestNode } from "#node/testing/node.ts";
import { createNamespace, ensureNamespace } from "./create-namespace.ts";

const kek = crypto.getRandomValues(new Uint8Array(32));
const root = { uid: 1, gid: 2, mode: 0o2770 };
let node: TestNode;
let operator: NodeClient;

beforeAll(async () => {
  node = await TestNode.start();
  await node.identity("t");
  operator = await node.client("t", { tls: await issueForTenant(join(node.dataDir, "pki"), "t") });
});
afterAll(() => node.stop());

const rootOf = async (ns: string) => (await operator.call("get", { ns, keys: [inodeKey(ROOT_INO)] })).response.records[0];

test("[PROJECT-1] if the node is lost halfway, the error says what remains, and ensureNamespace completes it", async () => {
  const client = await node.client("t");
  const call = (): never => {
    client.abandon();
    throw new TransportError("closed", "the connection was closed");
  };
  await expect(createNamespace(client, kek, "half", { root, limits: { node: { call }, inodes: 5 } })).rejects.toThrow(
    "namespace half exists, but may lack its owner, mode or quota (run kiseki namespace delete half",
  );
  const ensured = await ensureNamespace(await node.client("t"), kek, "half", { root, limits: { node: operator, inodes: 5 } });
  expect(ensured).toEqual({ ns: "half", isCreated: false, limits: { bytes: null, inodes: 5 } });
});

test("concurrent and repeated calls of ensureNamespace create one namespace, and undo no later change", async () => {
  const ensure = async () => await ensureNamespace(await node.client("t"), kek, "volume", { root, limits: { node: operator, bytes: 1e9 } });
  const results = await Promise.all([ensure(), ensure(), ensure()]);
  expect(results.filter(({ isCreated }) => isCreated)).toHaveLength(1);
  const first = await rootOf("volume");
  expect(first).not.toBeNull();
  await operator.call("namespaceLimit", { ns: "volume", bytes: 2e9, inodes: undefined });
  expect((await ensure()).limits).toEqual({ bytes: 2e9, inodes: null });
  expect(await rootOf("volume")).toEqual(first);
});
