/** A writer gets the space that the node keeps for a silent mount, without a refusal. The tests move the start of the silence back. */
import { afterAll, afterEach, beforeAll, beforeEach, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { fetchQuota } from "#client/admin/quota.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import { DORMANT_AFTER_MS } from "#node/coherence/sessions/sessions.ts";
import { setLimits } from "#node/maintenance/settings.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount, outcomeOf } from "#test/support/mount/local-mount.ts";

const FILES = 6;
const FILE_BYTES = MIB;

let node: TestNode;
let tenant: string;
let killed: LocalMount;
let next: LocalMount;
let session: Session;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

beforeEach(async () => {
  tenant = `t-${randomBytes(4).toHex()}`;
  const settings = { node, tenant, kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  killed = await LocalMount.start(settings);
  session = node.node.tenants.sessions.all.find((one) => one.tenant === tenant) as Session;
  next = await LocalMount.start(settings);
});
afterEach(() => next.opened.close());

async function save(mount: LocalMount, prefix: string): Promise<void> {
  for (let i = 0; i < FILES; i++) await mount.put(`${prefix}${i}`, randomBytes(FILE_BYTES).toString("latin1"));
  expect(await mount.fsync("/")).toBe("ok");
}

/** Fills over half of the limit, kills the mount, and deletes its files on the other one. */
async function killAndDelete(limit: { ns?: string; bytes?: number; inodes?: number }, silentMs: number): Promise<void> {
  await setLimits.apply(node.node.maintenance.settings, { tenant, ...limit });
  await save(killed, "old");
  const { client, locks } = killed.opened;
  client.node.abandon();
  client.transfer.close().catch(() => undefined);
  locks.close();
  spyOn(session.service, "check").mockReturnValue(Number.NEGATIVE_INFINITY);
  spyOn(session, "renewLeases").mockReturnValue();
  session.lastHeardMs -= silentMs;
  for (let i = 0; i < FILES; i++) await next.unlink(`old${i}`);
  expect(await next.fsync("/")).toBe("ok");
}

test.each([
  ["a namespace's bytes", { ns: "default", bytes: 10 * MIB }],
  ["a namespace's inodes", { ns: "default", inodes: 10 }],
  ["a tenant's bytes", { bytes: 10 * MIB }],
  ["a tenant's inodes", { inodes: 10 }],
])("[QUOTA-5] %s that a killed mount keeps are shown, and given to the next writer after a minute", async (_name, limit) => {
  // After a whole minute, a sweep could free the files before they are counted.
  await killAndDelete(limit, DORMANT_AFTER_MS / 2);
  const quota = () => fetchQuota(next.opened.client.node, tenant);
  const before = await quota();
  for (const { unreachable } of [before, ...(before.perNamespace ?? [])]) {
    expect(unreachable?.inodes).toBe(FILES);
    expect(unreachable?.bytes).toBeWithin(FILES * FILE_BYTES, 1.01 * FILES * FILE_BYTES);
  }
  session.lastHeardMs -= DORMANT_AFTER_MS / 2;
  expect(await outcomeOf(save(next, "new"))).toBe("ok");
  expect((await quota()).unreachable).toBeUndefined();
});

test("[SHARE-9] a mount keeps its files during the first minute of its silence", async () => {
  await killAndDelete({ ns: "default", inodes: 10 }, DORMANT_AFTER_MS / 2);
  expect(await outcomeOf(save(next, "new"))).toBe("EDQUOT");
  expect((await fetchQuota(next.opened.client.node, tenant)).unreachable?.inodes).toBe(FILES);
});
