import { afterEach, expect, jest, test } from "bun:test";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { ServiceTime } from "../sessions/service-time.ts";
import { ExclusiveLeases } from "./exclusive-leases.ts";

afterEach(() => jest.useRealTimers());

class Holder {
  exclusiveCount = 0;
  readonly service = new ServiceTime(() => true);
  readonly asked: number[][] = [];
  response = (): void => {};

  formerLeasesEnded(): void {}

  recall(_namespace: string, inos: number[]): Promise<void> {
    this.asked.push(inos);
    return new Promise((resolve) => {
      this.response = resolve;
    });
  }
}

test("other sessions wait until the holder has flushed, and share one recall", async () => {
  const leases = new ExclusiveLeases<Holder>("n");
  const [a, b] = [new Holder(), new Holder()];
  expect(leases.grant(a, 1) && leases.grant(a, 2) && leases.grant(a, 1)).toBe(true);
  expect(leases.grant(b, 1)).toBe(false);
  expect(leases.recall(a, [1, 2])).toBeNull();
  const waits = [leases.recall(b, [1, 1, 3]), leases.recall(null, [1])];
  expect(waits).not.toContain(null);
  expect(a.asked).toEqual([[1]]);
  expect(leases.isOthers(b, 1)).toBe(true);
  a.response();
  await Promise.all(waits);
  expect(leases.isOthers(b, 1)).toBe(false);
  expect(leases.isOthers(b, 2)).toBe(true);
  expect(a.exclusiveCount).toBe(1);
});

test("a recalled lease is granted again only after a backoff", async () => {
  const leases = new ExclusiveLeases<Holder>("n");
  const [a, b] = [new Holder(), new Holder()];
  leases.grant(a, 1);
  const wait = leases.recall(b, [1]);
  a.response();
  await wait;
  expect(leases.grant(a, 1)).toBe(false);
  expect(leases.grant(b, 1)).toBe(false);
});

test("a session that ends releases all its leases", () => {
  const leases = new ExclusiveLeases<Holder>("n");
  const a = new Holder();
  for (const ino of [1, 2, 3]) leases.grant(a, ino);
  leases.release(a, 2);
  leases.releaseAll(a);
  expect([a.exclusiveCount, leases.isEmpty]).toEqual([0, true]);
});

test("after a restart, other sessions wait for the batches of earlier holders; a holder does not wait for itself", async () => {
  const leases = new ExclusiveLeases<Holder>("n");
  const [a, b] = [new Holder(), new Holder()];
  for (const each of [a, b]) leases.awaitReturn(each);
  expect([a.asked, leases.isEmpty]).toEqual([[[]], false]);
  expect([leases.recall(a, [1], true), leases.recall(null, [])]).toEqual([null, null]);
  const wait = leases.recall(null, [1]);
  expect(wait).not.toBeNull();
  a.response();
  await leases.recall(b, [1]);
  expect(leases.recall(b, [1])).toBeNull();
  expect(leases.recall(a, [1])).not.toBeNull();
  b.response();
  await wait;
  expect([leases.recall(null, [1]), leases.isEmpty]).toEqual([null, true]);
});

test("a lease that is granted again after a reconnect outlasts those from before it", () => {
  jest.useFakeTimers();
  const leases = new ExclusiveLeases<Holder>("n");
  const [a, b] = [new Holder(), new Holder()];
  for (const ino of [1, 2]) leases.grant(a, ino);
  leases.reconnected(a);
  leases.release(a, 1);
  expect(leases.grant(a, 1)).toBe(true);
  jest.runAllTimers();
  expect([leases.isOthers(b, 1), leases.isOthers(b, 2)]).toEqual([true, false]);
});

test("a second recall of one lease, and a wrong count of leases, are reported", async () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const leases = new ExclusiveLeases("n");
  const holder = Object.assign(new Holder(), { reclaim: async () => {} });
  leases.grant(holder, 1);
  holder.exclusiveCount--;
  await Promise.all([leases.reclaim(holder, [1]), leases.reclaim(holder, [1])]);
  expect(lines).toMatchObject([
    { invariant: "leases", ino: 1 },
    { invariant: "leases", exclusive: -1 },
  ]);
  logViolationsTo(() => undefined);
});
