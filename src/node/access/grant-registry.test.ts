import { expect, test } from "bun:test";
import { join } from "node:path";
import { GrantRecords } from "#common/pki/grant-records.ts";
import { serialsOfTenant } from "#common/pki/revoke.ts";
import { RevokedList } from "#common/pki/revoked.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { TestNode } from "#node/testing/node.ts";
import { GrantRegistry } from "./grant-registry.ts";

test("without etcd, revoking an unknown grant reports the outage, and a known certificate is still revoked on this node", async () => {
  const node = await TestNode.start();
  try {
    await node.identity("t");
    const pki = join(node.dataDir, "pki");
    using records = new GrantRecords(pki);
    const revoked = new RevokedList(pki, true);
    const fail = () => Promise.reject(new NodeError("io", "etcd is down"));
    const registry = new GrantRegistry({ records, revoked, shared: { catchUp: fail, shareRevocations: fail } });
    const [own] = serialsOfTenant(pki, "t");
    for (const serial of ["7a41", own])
      await expect(registry.revoke("t", { serials: [serial], force: false, all: false })).rejects.toMatchObject({ code: "io" });
    expect([revoked.has("7a41"), revoked.has(own)]).toEqual([false, true]);
  } finally {
    await node.stop();
  }
});
