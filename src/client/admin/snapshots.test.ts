import { afterAll, beforeAll, expect, test } from "bun:test";
import { SNAPSHOT_NAME_PATTERN, snapshotAddress } from "#common/protocol/model/snapshots.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { TestNode } from "#node/testing/node.ts";
import { createSnapshot, deleteSnapshot, expireSnapshots, holdSnapshot, releaseSnapshot, snapshotsOf, timeInName } from "./snapshots.ts";

let node: TestNode;
let client: NodeClient;

beforeAll(async () => {
  node = await TestNode.start();
  client = await node.client("t");
});
afterAll(() => node.stop());

async function namespaceWith(ns: string, ...names: string[]): Promise<number[]> {
  await client.call("namespaceCreate", { name: ns });
  return (await Promise.all(names.map((name) => createSnapshot(client, ns, name)))).map(({ id }) => id);
}

/** Tries to expire all snapshots. Returns the reasons by name. */
async function expireAll(ns: string): Promise<Record<string, string>> {
  const outcomes = await Array.fromAsync(expireSnapshots(client, ns, await snapshotsOf(client, ns)));
  return Object.fromEntries(outcomes.map(({ snapshot, keptBy }) => [snapshot.name, keptBy.join()]));
}

test("[SNAP-7] neither a snapshot nor its namespace can be deleted until its last hold is released, also after a restart", async () => {
  const [id] = await namespaceWith("held", "v1");
  for (const tag of ["paper", "csi:pvc-1", "paper"]) await holdSnapshot(client, "held", id, tag);
  await node.restart();
  expect(await snapshotsOf(client, "held")).toMatchObject([{ holds: ["csi:pvc-1", "paper"] }]);
  for (const tag of ["paper", "paper", "unknown"]) await releaseSnapshot(client, "held", id, tag);
  for (const attempt of [
    () => deleteSnapshot(client, "held", id),
    () => client.call("namespaceDelete", { name: "held", force: true }),
    () => client.call("namespaceRetire", { name: "held", keepSeconds: 60 }),
  ])
    await expect(attempt()).rejects.toThrow("snapshot v1 is held");
  await releaseSnapshot(client, "held", id, "csi:pvc-1");
  await deleteSnapshot(client, "held", id);
  await expect(holdSnapshot(client, "held", id, "late")).rejects.toMatchObject({ code: "not_found" });
  await client.call("namespaceDelete", { name: "held", force: false });
});

test("[SNAP-7] of a hold and a concurrent deletion, exactly one succeeds", async () => {
  for (const isHoldFirst of [true, false]) {
    const ns = `race-${isHoldFirst}`;
    const [id] = await namespaceWith(ns, "v1");
    const requests = [() => holdSnapshot(client, ns, id, "a"), () => client.call("namespaceRetire", { name: ns, keepSeconds: 60 })];
    const outcomes = await Promise.allSettled((isHoldFirst ? requests : requests.toReversed()).map((request) => request()));
    expect(outcomes.map(({ status }) => status).sort()).toEqual(["fulfilled", "rejected"]);
  }
});

test("[SNAP-8] expiry keeps the snapshots that are held, mounted or granted, for as long as they are", async () => {
  const [held, mounted] = await namespaceWith("rotated", "held", "mounted", "granted", "expired", "elsewhere", "unused");
  await holdSnapshot(client, "rotated", held, "a");
  const mount = await node.client("t");
  for (const id of [held, mounted]) await mount.call("snapshotUse", { ns: snapshotAddress("rotated", id) });
  const record = (serial: string, name: string, snapshot: string, leftMs: number): Promise<void> =>
    node.node.access.grantRegistry.record(
      { name: "t", renamed: null },
      { serial, label: "", createdMs: Date.now(), expiresMs: Date.now() + leftMs, namespaces: [{ name, isWritable: false, snapshot }] },
    );
  await record("4a", "rotated", "granted", 3_600_000);
  await record("4b", "rotated", "expired", -1);
  await record("4c", "other", "elsewhere", 3_600_000);
  await node.restart();
  const remaining = { held: "held,mounted", mounted: "mounted", granted: "granted" };
  expect(await expireAll("rotated")).toEqual({ ...remaining, expired: "", elsewhere: "", unused: "" });
  expect(await expireAll("rotated")).toEqual(remaining);

  await mount.call("bye", {});
  await node.node.access.grantRegistry.revoke("t", { serials: ["4a"], force: false, all: false });
  expect(await expireAll("rotated")).toEqual({ held: "held", mounted: "", granted: "" });
});

test("the time is a valid name", () => {
  expect(timeInName()).toMatch(/^\d{4}-\d\d-\d\dT\d{6}Z$/);
  expect(timeInName()).toMatch(SNAPSHOT_NAME_PATTERN);
});
