/** Space credit for sessions: it never exceeds the tenant's free space, is never revoked, and is returned. */
import { afterEach, expect, test } from "bun:test";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { MIB, SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { changeLimits } from "./limits.ts";

const NS = "default";
const LIMIT = 32 * MIB;
/** Slightly more than the interval at which the node rereads the limits. */
const LIMITS_SEEN_MS = 700;

let node: TestNode;
afterEach(async () => await node.stop());

async function limited(options: Parameters<typeof TestNode.start>[0] = {}): Promise<void> {
  node = await TestNode.start(options);
  await node.client("acme");
  await changeLimits(join(node.dataDir, "limits.json"), "acme", { bytes: LIMIT, inodes: undefined, namespaces: undefined });
  await Bun.sleep(LIMITS_SEEN_MS);
}

const credit = async (client: NodeClient, bytes: number, needed = bytes) => (await client.call("credit", { bytes, needed })).response;
const id = (n: number) => new Uint8Array(32).fill(n);
const put = (client: NodeClient, n: number, bytes: number) =>
  client.call("chunkPut", { id: id(n) }, { body: [new Uint8Array(bytes).fill(n)] }).then(
    () => "ok",
    (error: unknown) => (error instanceof NodeError ? error.code : String(error)),
  );
const free = async (client: NodeClient) => (await client.call("statfs", { ns: NS })).response.freeBytes;

test("[QUOTA-3] credits never exceed the limit, and one session's credit is unavailable to another and to puts without credit", async () => {
  await limited();
  const [one, other] = [await node.client("acme"), await node.client("acme")];
  expect(await credit(one, 20 * MIB)).toEqual({ granted: 20 * MIB, overQuota: false, isOwnDisk: true });
  const second = await credit(other, 20 * MIB);
  expect(second.overQuota).toBeTrue();
  expect(second.granted).toBeWithin(11 * MIB, 12 * MIB + 1);
  const withoutCredit = await node.client("acme");
  expect(await put(withoutCredit, 1, MIB)).toBe("over_quota");
  // The credit covers five chunks: the same number of bytes, apart from headers.
  for (let n = 2; n <= 6; n++) expect(await put(one, n, 4 * MIB)).toBe("ok");
  expect(await put(one, 7, 4 * MIB)).toBe("over_quota");
  for (let n = 8; n <= 9; n++) expect(await put(other, n, 4 * MIB)).toBe("ok");
  expect(await free(other)).toBeWithin(3 * MIB, 4 * MIB + 1);
});

test("advance credit is a fraction of the free space, and a smaller request returns the excess", async () => {
  await limited();
  const [one, other] = [await node.client("acme"), await node.client("acme")];
  const { granted } = await credit(one, 1024 * MIB, MIB);
  expect(granted).toBeWithin(MIB, LIMIT / 4);
  expect((await credit(other, 30 * MIB)).overQuota).toBeTrue();
  expect(await credit(one, 0)).toEqual({ granted: 0, overQuota: false, isOwnDisk: true });
  await credit(other, 0);
  expect(await credit(other, 30 * MIB)).toEqual({ granted: 30 * MIB, overQuota: false, isOwnDisk: true });
});

test("[QUOTA-3] a large need that does not fit takes no space from other sessions, unless it restates a credit", async () => {
  await limited();
  const sessionId = crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES));
  const one = await node.client("acme", { sessionId });
  await credit(one, MIB);
  expect(await credit(one, 4 * LIMIT, 2 * LIMIT)).toEqual({ granted: MIB, overQuota: true, isOwnDisk: true });
  (await node.node.tenant("acme")).space.credits.awaitDeclarations([sessionId.toHex()]);
  expect((await credit(one, 4 * LIMIT, 2 * LIMIT)).granted).toBeGreaterThan(LIMIT - 2 * MIB);
});

test("[QUOTA-3] the credit of a session that was killed comes back when the session ends", async () => {
  await limited({ sessionTimeoutMs: 1_000 });
  const [one, other] = [await node.client("acme"), await node.client("acme")];
  expect((await credit(one, 30 * MIB)).granted).toBe(30 * MIB);
  expect((await credit(other, 20 * MIB)).overQuota).toBeTrue();
  one.abandon();
  await until(async () => !(await credit(other, 20 * MIB)).overQuota, "the credit to come back");
  expect(await credit(other, 20 * MIB)).toEqual({ granted: 20 * MIB, overQuota: false, isOwnDisk: true });
});

test("[NODE-7] concurrent chunk puts stay within the limit", async () => {
  await limited();
  const client = await node.client("acme");
  const results = await Promise.all(Array.from({ length: 16 }, (_, i) => put(client, i + 1, 4 * MIB)));
  // Each is a little more than 4 MiB on the disk.
  expect(results.filter((result) => result === "ok").length).toBe(7);
  expect(results.filter((result) => result === "over_quota").length).toBe(9);
});

test("replacing a record uses credit only for its growth", async () => {
  await limited();
  const client = await node.client("acme");
  const other = await node.client("acme");
  let deltaId = 0;
  const commit = (bytes: number) =>
    client
      .call("commit", {
        ns: NS,
        delta: makeDelta(++deltaId, { puts: [{ key: regionKey(5, 0), link: 0, chunks: [], value: new Uint8Array(bytes).fill(deltaId) }] }),
      })
      .then(
        () => "ok",
        (error: unknown) => (error instanceof NodeError ? error.code : String(error)),
      );
  await credit(client, MIB);
  // Takes all the remaining space.
  await credit(other, LIMIT);
  for (let i = 0; i < 5; i++) expect(await commit(MIB / 2)).toBe("ok");
  expect(await commit(MIB)).toBe("ok");
  expect(await commit(MIB + 200_000)).toBe("over_quota");
  expect(await commit(MIB)).toBe("ok");
});

test("after a restart, no credit is granted until earlier sessions have reported theirs", async () => {
  await limited();
  const sessionId = crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES));
  const one = await node.client("acme", { sessionId });
  expect((await credit(one, 24 * MIB)).granted).toBe(24 * MIB);
  await node.restart();
  const other = await node.client("acme");
  const asked = credit(other, 20 * MIB);
  expect(await credit(one, 24 * MIB)).toEqual({ granted: 24 * MIB, overQuota: false, isOwnDisk: true });
  const response = await asked;
  expect(response.overQuota).toBeTrue();
  expect(response.granted).toBeLessThan(8 * MIB + 1);
});
