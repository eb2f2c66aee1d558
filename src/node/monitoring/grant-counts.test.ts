import { afterEach, expect, setSystemTime, test } from "bun:test";
import type { TenantGrant } from "#common/pki/stored-grant.ts";
import { until } from "#test/support/deadline.ts";
import { GrantCounts } from "./grant-counts.ts";

afterEach(() => setSystemTime());

const HOUR_MS = 3_600_000;

function grantOf(serial: string, hours: number, ...namespaces: { name: string; ns?: string }[]): TenantGrant {
  const entries = namespaces.map((one) => ({ ...one, isWritable: false, snapshot: "" }));
  return { tenant: "t", record: { serial, label: "", createdMs: 0, expiresMs: Date.now() + hours * HOUR_MS, namespaces: entries } };
}

test("the records are read again only after an issue, a revocation or an expiry", async () => {
  const a = { name: "former", ns: "a" };
  const grants = [grantOf("1", 1, a, a), grantOf("2", 3, a), grantOf("3", -1, a), grantOf("4", 3, { name: "current" })];
  let reads = 0;
  const records = {
    changes: 0,
    *all() {
      reads++;
      yield* grants;
    },
  };
  const serials = new Set<string>();
  const revoked = { changes: 0, horizonMs: 0, has: (serial: string) => serials.has(serial) };
  const counts = new GrantCounts({ records, revoked, logger: console });
  const untilCount = (count: number) =>
    until(() => counts.refresh().then(() => counts.of("t", "a", "current") === count), `${count} grants`);
  expect(counts.of("t", "a", "current")).toBeNull();
  await untilCount(3);
  await counts.refresh();
  expect([reads, counts.of("other", "a", "current")]).toEqual([1, 0]);

  grants.push(grantOf("5", 3, a));
  records.changes++;
  await untilCount(4);
  serials.add("2");
  revoked.changes++;
  await untilCount(3);
  setSystemTime(Date.now() + 2 * HOUR_MS);
  await untilCount(2);
  expect(reads).toBe(4);
});
