/** A delta whose first response is lost, against a real node. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { NodeError, type NodeErrorCode } from "#common/protocol/errors.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { changeLimits } from "#node/space/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { commitWithOutcome } from "./commit-outcome.ts";
import type { NodeCalls } from "./node-calls.ts";

const ns = "default";
const BUMP = { ino: 1, links: 0, entries: 1, mtimeSec: 0, mtimeNsec: 0 };

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

/** Creates an inode. As with encryption, no two values are equal. */
function creation(id: number, ino: number, parts: Partial<Delta> = {}): Delta {
  const key = inodeKey(ino);
  const value = crypto.getRandomValues(new Uint8Array(32));
  return makeDelta(id, { checks: [{ kind: "absent", key }], puts: [{ key, link: 0, chunks: [], value }], ...parts });
}

/** Commits by `client` after a reconnect. `first` is what happened before it. */
function resend(client: Pick<NodeCalls, "call">, delta: Delta, first: () => Promise<unknown>, isSessionLost = false) {
  const watch = { node: { connections: 1, lostSessions: 0 }, unresolvedCommits: 0 };
  const call: NodeCalls["call"] = async (op, request) => {
    if (watch.node.connections === 1) {
      watch.node = { connections: 2, lostSessions: Number(isSessionLost) };
      await first();
    }
    return await client.call(op, request);
  };
  return commitWithOutcome({ call }, watch, { ns, delta }).then(
    ({ response }) => response,
    ({ code }) => code,
  );
}

test("[ATOMIC-7] a repeated delta that the node refuses counts as applied if its first copy was; otherwise its id stays usable", async () => {
  const client = await node.client("limited");
  const limit = async (inodes: number): Promise<void> => {
    await changeLimits(join(node.dataDir, "limits.json"), "limited", { inodes, bytes: undefined, namespaces: undefined });
    const unchanged = { inodes: undefined, bytes: undefined, namespaces: undefined };
    await until(async () => (await client.call("tenantLimit", unchanged)).response.limits.inodes === inodes);
  };
  await limit(1);
  const [last, beyond] = [creation(1, 5, { durable: true }), creation(2, 6)];
  expect(await resend(client, last, () => client.call("commit", { ns, delta: last }))).toMatchObject({ ok: true, replayed: true });
  expect(await resend(client, beyond, async () => {})).toBe("over_quota");
  await limit(2);
  expect((await client.call("commit", { ns, delta: beyond })).response).toMatchObject({ ok: true, replayed: false });
  expect((await client.call("get", { ns, keys: [inodeKey(6)] })).response.records[0]).not.toBeNull();
});

test("after an I/O error the node is asked whether it has applied the delta", async () => {
  const client = await node.client("failing");
  const delta = creation(1, 5);
  const failed = async (): Promise<void> => {
    await client.call("commit", { ns, delta });
    throw new NodeError("io");
  };
  expect(await resend(client, delta, failed)).toMatchObject({ ok: true, replayed: true });
});

test("[ATOMIC-7] a repeated delta has an unknown outcome if the node also refuses the question about it", async () => {
  const refusing = (code: NodeErrorCode) => ({ call: () => Promise.reject(new NodeError(code)) });
  const outcome = (code: NodeErrorCode, parts = {}) => resend(refusing(code), creation(1, 5, parts), async () => {});
  expect(await outcome("no_space")).toBe("EIO");
  expect(await outcome("no_space", { isBuffered: true })).toBe("no_space");
  expect(await outcome("not_found")).toBe("not_found");
});

test("[ATOMIC-8] when the node has forgotten the session, a delta's own records prove that it was applied", async () => {
  const [before, after] = [await node.client("forgetful"), await node.client("forgetful")];
  const commit = (delta: Delta) => () => before.call("commit", { ns, delta });
  const own = creation(1, 5, { bumps: [BUMP] });
  expect(await resend(after, own, commit(own), true)).toMatchObject({ ok: true, replayed: true });
  expect(await resend(after, creation(2, 6), commit(creation(2, 6)), true)).toMatchObject({ ok: false });
  expect(await resend(after, creation(3, 7, { bumps: [BUMP] }), commit(creation(3, 7)), true)).toBe("EIO");
  const want = { lease: false, region0MaxBytes: 0 };
  const { response } = await after.call("list", { ns, dir: 1, after: new Uint8Array(), limit: 1, inodes: false, want, leaseDir: false });
  expect(response.counters.entries).toBe(1);
});
