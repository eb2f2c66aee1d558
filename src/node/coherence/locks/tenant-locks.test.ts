/** Locks between sessions, on a running node. */
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import type { DeclaredLocks, LockAction, LockOutcome, LockTables } from "#common/protocol/messages.ts";
import { END_OF_FILE, type RangeLock } from "#common/protocol/model/lock-ranges.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { randomSessionId, TestNode } from "#node/testing/node.ts";

let node: TestNode;
beforeEach(async () => {
  node = await TestNode.start();
});
afterEach(() => node.stop());

const ns = "default";

/** A session that hands over the locks in `granted`, and records its notifications. */
class Locker {
  readonly sessionId = randomSessionId();
  client: NodeClient | null = null;
  granted: LockTables = { flocks: [], ranges: [] };
  readonly notified: number[] = [];
  /** Runs before the locks are handed over. */
  before = async (): Promise<unknown> => undefined;

  async connect(files: DeclaredLocks[] = []): Promise<{ ns: string; ino: number }[]> {
    this.client = await node.client("t", {
      sessionId: this.sessionId,
      onLockRecall: async (_ns, ino) => {
        this.notified.push(ino);
        await this.before();
        const { granted } = this;
        this.granted = { flocks: [], ranges: [] };
        return granted;
      },
    });
    return (await this.client.call("lockDeclare", { files })).response.lost;
  }

  async ask(ino: number, action: LockAction, lock: RangeLock): Promise<LockOutcome> {
    if (this.client === null) throw new Error("not connected");
    return (await this.client.call("lock", { ns, ino, action, isFlock: false, lock })).response.outcome;
  }

  async until(count: number): Promise<void> {
    while (this.notified.length < count) await Bun.sleep(5);
  }
}

function range(owner: string, start: number, end: number, isExclusive = true): RangeLock {
  return { owner, isExclusive, start, end };
}

async function lockers<N extends number>(count: N): Promise<Locker[] & { length: N }> {
  const all = Array.from({ length: count }, () => new Locker());
  for (const one of all) await one.connect();
  return all as Locker[] & { length: N };
}

test("a sole user gets a delegation, a second session gets the free ranges, and a waiter is notified", async () => {
  const [a, b] = (await lockers(2)) as [Locker, Locker];
  expect(await a.ask(7, "try", range("p", 0, 10))).toBe("delegated");
  a.granted = { flocks: [], ranges: [range("p", 0, 10)] };
  expect(await b.ask(7, "try", range("p", 5, 6))).toBe("busy");
  expect(a.notified).toEqual([7]);
  expect(await b.ask(7, "try", range("p", 10, 20))).toBe("done");
  expect(await b.ask(7, "wait", range("q", 0, 10))).toBe("waiting");
  expect(await a.ask(7, "unlock", range("p", 0, 10))).toBe("done");
  await b.until(1);
  expect(await b.ask(7, "wait", range("q", 0, 10))).toBe("done");
  // A different file is still delegated.
  expect(await b.ask(8, "try", range("q", 0, 10))).toBe("delegated");
});

test("a session that requests a lock while its delegation is being recalled gets its response first", async () => {
  const [a, b] = (await lockers(2)) as [Locker, Locker];
  expect(await a.ask(7, "try", range("p", 0, 10))).toBe("delegated");
  let outcomeMeanwhile: LockOutcome | null = null;
  a.before = async () => {
    outcomeMeanwhile = await a.ask(7, "try", range("q", 20, 30));
    expect(await a.ask(7, "unlock", range("p", 8, 10))).toBe("done");
  };
  a.granted = { flocks: [], ranges: [range("p", 0, 10)] };
  expect(await b.ask(7, "try", range("p", 5, 6))).toBe("busy");
  expect(outcomeMeanwhile as LockOutcome | null).toBe("undeclared");
  expect(await a.ask(7, "try", range("q", 20, 30))).toBe("done");
  expect(await b.ask(7, "try", range("p", 8, 10))).toBe("done");
});

/** A holder of bytes 0 to 100 of inode 7, and a waiting session for each of these locks. `woken` lists the indexes of the notified ones. */
async function queueFor(wanted: RangeLock[]) {
  const [holder, ...waiters] = await lockers(wanted.length + 1);
  await holder.ask(7, "try", range("p", 0, 100));
  holder.granted = { flocks: [], ranges: [range("p", 0, 100)] };
  for (const [i, waiter] of waiters.entries()) expect(await waiter.ask(7, "wait", wanted[i])).toBe("waiting");
  const woken = async (): Promise<number[]> => {
    // A notification precedes the response to a later request.
    await Promise.all(waiters.map(({ client }) => client?.call("ping", {})));
    return waiters.flatMap(({ notified }, i) => notified.splice(0).map(() => i));
  };
  return { holder, waiters, woken };
}

/** Stops the node's clock, so that no woken waiter counts as stalled on a busy machine. */
const stopClock = () => spyOn(performance, "now").mockReturnValue(performance.now());

test("[SHARE-5] an unlock wakes one of 11 waiters, in order of arrival, and one that is overtaken keeps its place", async () => {
  const lock = range("p", 0, 100);
  const { holder, waiters, woken } = await queueFor(new Array(11).fill(lock));
  using _ = stopClock();
  await holder.ask(7, "unlock", lock);
  expect(await woken()).toEqual([0]);
  expect(await holder.ask(7, "try", lock)).toBe("done");
  expect(await waiters[0].ask(7, "wait", lock)).toBe("waiting");
  await holder.ask(7, "unlock", lock);
  for (const [i, waiter] of waiters.entries()) {
    expect(await woken()).toEqual([i]);
    expect(await waiter.ask(7, "wait", lock)).toBe("done");
    await waiter.ask(7, "unlock", lock);
  }
});

test("[SHARE-5] an unlock wakes all waiters that can proceed together, and a cancelled wait passes its chance on", async () => {
  const [shared, apart] = [range("p", 0, 10, false), range("p", 10, 20)];
  const { holder, waiters, woken } = await queueFor([shared, range("p", 0, 10), shared, apart, apart, range("p", 40, 60)]);
  using _ = stopClock();
  await holder.ask(7, "unlock", range("p", 0, 50));
  expect(await woken()).toEqual([0, 2, 3]);
  await waiters[3].ask(7, "cancel", apart);
  expect(await woken()).toEqual([4]);
});

test("[SHARE-5] woken waiters that never ask again do not strand the others", async () => {
  const lock = range("p", 0, 100);
  const { holder, waiters } = await queueFor([lock, lock, lock]);
  await holder.ask(7, "unlock", lock);
  await waiters[2].until(1);
  expect(await waiters[2].ask(7, "wait", lock)).toBe("done");
});

test("a wait that would cause a deadlock is refused", async () => {
  const [a, b, c] = (await lockers(3)) as [Locker, Locker, Locker];
  // Once a second session asks, the node manages all locks of a file.
  for (const [i, one] of [a, b, c].entries()) {
    for (const other of [a, b, c]) await other.ask(i + 1, "test", range("x", 100, 101));
    const outcome = await one.ask(i + 1, "try", range("p", 0, 1));
    if (outcome === "delegated") one.granted = { flocks: [], ranges: [range("p", 0, 1)] };
  }
  expect(await a.ask(2, "wait", range("p", 0, 1))).toBe("waiting");
  expect(await b.ask(3, "wait", range("p", 0, 1))).toBe("waiting");
  expect(await c.ask(1, "wait", range("p", 0, 1))).toBe("deadlock");
  expect(await c.ask(1, "wait", range("q", 0, 1))).toBe("waiting");
});

test("a silent session's locks go to a mount that requests them, and the old holder is fenced until it learns of the loss", async () => {
  const [a, b] = (await lockers(2)) as [Locker, Locker];
  expect(await a.ask(7, "try", range("p", 0, 10))).toBe("delegated");
  const held = { ns, ino: 7, isDelegated: true, flocks: [], ranges: [] };
  a.client?.abandon();
  expect(await b.ask(7, "wait", range("p", 0, END_OF_FILE as never))).toBeOneOf(["delegated", "done"]);
  expect(await a.connect([held, { ...held, ino: 9 }])).toEqual([{ ns, ino: 7 }]);
  const change = (id: number, ino: number) =>
    a.client?.call("commit", {
      ns,
      delta: makeDelta(id, { puts: [{ key: inodeKey(ino), link: 0, chunks: [], value: new Uint8Array(1) }] }),
    });
  expect(await change(1, 7)?.catch((error) => error)).toMatchObject({ code: "lock_lost", message: expect.stringMatching(/\binode 7:/) });
  await change(2, 9);
  await a.client?.call("lockReturn", { ns, inos: [7] });
  await change(3, 7);
});

test("[SHARE-8] after a restart, sessions reclaim their locks before any new lock is granted", async () => {
  const [a, b] = (await lockers(2)) as [Locker, Locker];
  const held = { ns, ino: 7, isDelegated: false, flocks: [], ranges: [range("p", 0, 10)] };
  for (const one of [a, b]) one.client?.abandon();
  await node.restart();
  expect(await b.connect()).toEqual([]);
  const asked = b.ask(7, "try", range("q", 0, 5));
  expect(await a.connect([held])).toEqual([]);
  expect(await asked).toBe("busy");
  expect(await b.ask(7, "try", range("q", 10, 15))).toBe("done");
});

test("a session inherits locks without a moment in which they are free, also when its request is repeated", async () => {
  const [former, heir, other] = (await lockers(3)) as [Locker, Locker, Locker];
  expect(await former.ask(7, "try", range("p", 0, 10))).toBe("delegated");
  former.granted = { flocks: [], ranges: [range("p", 0, 10)] };
  expect(await other.ask(7, "wait", range("q", 0, 10))).toBe("waiting");
  const request = { from: former.sessionId, files: [{ ns, ino: 7, isDelegated: false, flocks: [], ranges: [range("p", 0, 10)] }] };
  expect((await heir.client?.call("lockInherit", request))?.response).toEqual({ lost: [] });
  await former.client?.close();
  expect((await heir.client?.call("lockInherit", request))?.response).toEqual({ lost: [] });
  expect(await other.ask(7, "try", range("q", 0, 10))).toBe("busy");
  expect(await heir.ask(7, "unlock", range("p", 0, 10))).toBe("done");
  expect(await other.ask(7, "try", range("q", 0, 10))).toBe("done");
});

test("locks of a session that has ended are not inherited: others may have had them since", async () => {
  const [former, heir] = (await lockers(2)) as [Locker, Locker];
  expect(await former.ask(7, "try", range("p", 0, 10))).toBe("delegated");
  await former.client?.close();
  const files = [{ ns, ino: 7, isDelegated: false, flocks: [], ranges: [range("p", 0, 10)] }];
  expect((await heir.client?.call("lockInherit", { from: former.sessionId, files }))?.response).toEqual({ lost: [{ ns, ino: 7 }] });
});
