/** Silent sessions on fake timers, with a real tenant and the node's real database. */

import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { MIB, SESSION_TIMEOUT_MS } from "#common/protocol/limits.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { inodeKey, orphanKey } from "#common/protocol/model/record-keys.ts";
import type { FrameSession } from "#common/transport/rpc-server/frame-server.ts";
import { HOLDS_DUPLICATES } from "#node/datadir/session-state.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { ChunkHolds } from "#node/references/chunk-holds.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { randomSessionId, TestNode } from "#node/testing/node.ts";
import type { Grant } from "./grant.ts";
import type { Session } from "./session.ts";
import { Sessions } from "./sessions.ts";

const NS = "default";
const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const SESSIONS_MAX = 3;
const ORPHAN = 5;
const CHUNK = new Uint8Array(32).fill(7);

let node: TestNode;
let tenant: Tenant;
let sessions: Sessions;
let errors: object[];
let isServing: boolean;

/** Simulates a node restart: the database stays, and all holds are lost. */
function restart(): void {
  sessions?.close();
  Object.assign(tenant, { holds: new ChunkHolds() });
  const logger = { info: () => {}, error: (fields: object) => void errors.push(fields) };
  sessions = new Sessions(
    node.node.storage.database,
    new Map([[tenant.name, tenant]]),
    () => isServing,
    logger,
    SESSION_TIMEOUT_MS,
    SESSIONS_MAX,
  );
  sessions.load();
}

beforeEach(async () => {
  node = await TestNode.start({ scrubBytesPerSecond: 0 });
  // Garbage collection would pause on a fake timer, and the node could not stop.
  await node.node.maintenance.collector.stop();
  tenant = await node.node.tenant("acme");
  errors = [];
  isServing = true;
  jest.useFakeTimers();
  restart();
});

afterEach(async () => {
  sessions.close();
  jest.restoreAllMocks();
  jest.useRealTimers();
  await node.stop();
  expect(errors).toEqual([]);
});

const turn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

/** Advances the clock, and waits for the work that this triggers. */
async function pass(ms: number): Promise<void> {
  jest.advanceTimersByTime(ms);
  do {
    await turn();
    jest.advanceTimersByTime(1);
  } while (sessions.all.some(({ ended }) => ended));
}

/** Says hello and loses the connection. */
function visit(id = randomSessionId()): { session: Session; resumed: boolean } {
  const connection = { connection: { remoteAddress: "127.0.0.1:1" }, close: () => {} } as unknown as FrameSession;
  const { session, resumed } = sessions.hello(id, tenant.name, "meta", connection);
  sessions.disconnected(session as Session, connection);
  return { session: session as Session, resumed };
}

function commit(session: Session, delta: Delta, ns = NS): ReturnType<Tenant["commit"]> {
  sessions.uses(session, ns, true);
  return tenant.commit(tenant.namespace(ns), { id: session.id, session, generation: session.generation }, delta);
}

function orphanDelta({ id }: Session): Delta {
  const put = (key: Uint8Array, link: number) => ({ key, link, chunks: [], value: new Uint8Array(1) });
  const checks = [{ kind: "absent", key: inodeKey(ORPHAN) } as const];
  return makeDelta(1, { checks, puts: [put(inodeKey(ORPHAN), 0), put(orphanKey(id, ORPHAN), ORPHAN)], leases: [ORPHAN] });
}

/** A session with a deleted open file and an uncommitted chunk. */
async function busySession(): Promise<Session> {
  const { session } = visit();
  expect(await commit(session, orphanDelta(session))).toMatchObject({ ok: true, replayed: false });
  tenant.holds.hold(session.id, CHUNK);
  return session;
}

async function hasOrphan(ns = NS): Promise<boolean> {
  return (await tenant.namespace(ns).shard.get([inodeKey(ORPHAN)], MIB))?.[0] !== null;
}

test("a new session is stored together with its mark", () => {
  const id = randomSessionId();
  const connection = { connection: { remoteAddress: "127.0.0.1:1" }, close: () => {} } as unknown as FrameSession;
  const laterWrite = jest.spyOn(node.node.storage.database, "setSessionState");
  expect(sessions.hello(id, tenant.name, "meta", connection, "grant").session?.marks).toEqual(new Set(["grant"]));
  expect(laterWrite).not.toHaveBeenCalled();
  restart();
  expect(sessions.find(id)?.marks).toEqual(new Set(["grant"]));
});

test("[SHARE-9] a silent session keeps its deleted open files and chunks for a day, and its applied delta ids after that", async () => {
  const session = await busySession();
  tenant.space.credits.set(session.id, MIB);
  await pass(23 * HOUR_MS);
  expect([await hasOrphan(), tenant.holds.isHeld(CHUNK)]).toEqual([true, true]);
  expect([session.leaseCount, tenant.space.credits.bytes]).toEqual([1, 0]);
  await pass(HOUR_MS + MINUTE_MS);
  await pass(11 * MINUTE_MS);
  tenant.holds.endOld(false);
  expect([await hasOrphan(), tenant.holds.isHeld(CHUNK)]).toEqual([false, false]);
  expect(sessions.describe(null)).toEqual([]);
  restart();
  const back = visit(session.id);
  expect(back.resumed).toBeTrue();
  expect(await commit(back.session, orphanDelta(session))).toMatchObject({ ok: true, replayed: true });
  expect(await hasOrphan()).toBeFalse();
});

test("[SHARE-9] a dormant session survives restarts, delays nobody after them, and still expires after a day", async () => {
  const putAtMs = Date.now();
  const session = await busySession();
  session.mark("kept", true);
  await pass(12 * HOUR_MS);
  const grace = jest.spyOn(tenant, "startGrace");
  restart();
  restart();
  expect(grace).not.toHaveBeenCalled();
  expect(tenant.namespace(NS).leases.exclusive.isEmpty).toBeTrue();
  expect([...(sessions.all[0]?.marks ?? [])]).toEqual(["kept", "lost-ranges"]);
  await pass(11 * HOUR_MS);
  expect([await hasOrphan(), tenant.holds.isExpected(putAtMs), tenant.holds.isExpected(putAtMs + HOUR_MS)]).toEqual([true, true, false]);
  await pass(HOUR_MS + MINUTE_MS);
  expect([await hasOrphan(), tenant.holds.isExpected(putAtMs)]).toEqual([false, false]);
});

test("a session that has returned is waited for again after a restart", async () => {
  const { session } = visit();
  await pass(2 * MINUTE_MS);
  expect(session.isDormant).toBeTrue();
  visit(session.id);
  const grace = jest.spyOn(tenant, "startGrace");
  restart();
  expect(grace).toHaveBeenCalledTimes(1);
});

test("[SHARE-9] when space is short, a dormant session loses its deleted open files and chunks; an active one does not", async () => {
  await busySession();
  jest.spyOn(tenant.chunks, "space").mockReturnValue({ totalBytes: 100 * MIB, freeBytes: 4 * MIB });
  await pass(MINUTE_MS / 2);
  expect([await hasOrphan(), tenant.holds.isHeld(CHUNK)]).toEqual([true, true]);
  await pass(MINUTE_MS);
  await pass(MINUTE_MS);
  expect([await hasOrphan(), tenant.holds.isHeld(CHUNK)]).toEqual([false, false]);
});

test("a client that is out of space gets the space of a dormant session, unless it asks for more than the disk has", async () => {
  await busySession();
  jest.spyOn(tenant.chunks, "space").mockReturnValue({ totalBytes: 100 * MIB, freeBytes: 40 * MIB });
  await pass(2 * MINUTE_MS);
  const { session } = visit();
  const hasOrphanAfter = async (bytes: number): Promise<boolean> => {
    expect((await tenant.space.credit(session, bytes, bytes)).granted).toBe(40 * MIB);
    await tenant.space.credit(session, 0, 0);
    await pass(3_000);
    return await hasOrphan();
  };
  expect([await hasOrphanAfter(200 * MIB), await hasOrphanAfter(50 * MIB)]).toEqual([true, false]);
});

test("[QUOTA-5] a nearly full namespace costs a dormant session only its deleted files there", async () => {
  const session = await busySession();
  await tenant.createNamespace("other");
  await commit(session, orphanDelta(session), "other");
  const leased = ORPHAN + 1;
  tenant.namespace("other").leases.grant(session, leased);
  jest.spyOn(tenant.quotas, "limits").mockImplementation(({ name }) => ({ inodes: name === "other" ? 1 : 100 }));
  await pass(2 * MINUTE_MS);
  await sessions.silentSpace.freeIfShort(tenant.name);
  expect([await hasOrphan("other"), await hasOrphan(), tenant.holds.isHeld(CHUNK)]).toEqual([false, true, true]);
  expect(tenant.namespace("other").leases.holds(session, leased)).toBeTrue();
});

test("[SHARE-9] a grant that is refused space gets that of its own silent sessions' chunks, and nothing else", async () => {
  const [own, other] = [await busySession(), visit().session];
  const otherChunk = new Uint8Array(32).fill(8);
  tenant.holds.hold(other.id, otherChunk);
  await pass(2 * MINUTE_MS);
  own.grant = { refusedAtMs: performance.now() } as Grant;
  expect(await sessions.silentSpace.recall(tenant.name)).toBeTrue();
  expect([tenant.holds.isHeld(CHUNK), tenant.holds.isHeld(otherChunk), await hasOrphan()]).toEqual([false, true, true]);
});

test("[SHARE-9] a silent session that still has a connection loses its space only to a refused request", async () => {
  const session = await busySession();
  const close = jest.fn();
  session.connections.add({ close } as unknown as FrameSession);
  tenant.space.credits.set(session.id, MIB);
  await pass(1.5 * MINUTE_MS);
  // A claim alone is no refusal.
  expect(await sessions.silentSpace.recall(tenant.name)).toBeFalse();
  expect([await hasOrphan(), close.mock.calls.length]).toEqual([true, 0]);
  tenant.space.refusedAtMs = performance.now();
  expect(await sessions.silentSpace.recall(tenant.name)).toBeTrue();
  expect([await hasOrphan(), close.mock.calls.length, tenant.space.credits.bytes]).toEqual([false, 1, 0]);
});

test("[SHARE-9] at the session limit, the session that has been silent longest is evicted", async () => {
  const ids = [];
  for (let i = 0; i < SESSIONS_MAX; i++) {
    ids.push(visit().session.id);
    await pass(1_000);
  }
  expect(() => visit()).toThrow("unmount the unused ones");
  await pass(2 * MINUTE_MS);
  ids.push(visit().session.id);
  await pass(0);
  expect(sessions.all.map(({ id }) => id)).toEqual(ids.slice(1));
});

/** Each keeps the node from serving for ten minutes. */
const INTERRUPTIONS: Record<string, () => Promise<void>> = {
  "a stall": async () => {
    const now = performance.now.bind(performance);
    jest.spyOn(performance, "now").mockImplementation(() => now() + 10 * MINUTE_MS);
  },
  "a handover": async () => {
    isServing = false;
    await pass(10 * MINUTE_MS);
    isServing = true;
  },
};

test.each(Object.keys(INTERRUPTIONS))("[SHARE-8, SHARE-10] %s does not use up a mount's time to return after a restart", async (name) => {
  const { id } = await busySession();
  restart();
  const session = sessions.find(id) as Session;
  let isLocked = false;
  const other = visit().session;
  tenant.locks.declare(other, [], []);
  const lock = { owner: "p", isExclusive: true, start: 0, end: 1 };
  void tenant.locks.lock(other, { ns: NS, ino: ORPHAN, action: "try", isFlock: false, lock }).then(() => {
    isLocked = true;
  });
  const surviving = () => ({
    ranges: !session.mayHaveLostRanges,
    batches: tenant.namespace(NS).leases.exclusive.mayHaveBatches(session),
    locks: !isLocked,
    openFiles: tenant.mounts.isInGrace,
    credit: tenant.space.credits.before(other.id) !== null,
    session: !session.isDormant,
  });
  await INTERRUPTIONS[name]();
  await pass(3_000);
  expect(surviving()).toEqual({ ranges: true, batches: true, locks: true, openFiles: true, credit: true, session: true });
  await pass(2 * MINUTE_MS);
  expect(Object.values(surviving())).not.toContain(true);
});

test("[ATOMIC-7] a delta that arrived on a replaced connection is not applied", async () => {
  const { session } = visit();
  const late = commit(session, orphanDelta(session));
  visit(session.id);
  expect(await late.catch(({ code }) => code)).toBe("session_lost");
  expect(await hasOrphan()).toBeFalse();
});

test("[SPACE-4] a tenant that moves to another node leaves no space reserved on this one", async () => {
  const { session } = visit();
  await tenant.space.credit(session, MIB, MIB);
  expect(tenant.chunks.promised.bytes).toBe(MIB);
  sessions.drop(tenant.name);
  expect(tenant.chunks.promised.bytes).toBe(0);
});

test("[SPACE-2] after a restart, chunks of any age are kept only for a session with an uncommitted duplicate", async () => {
  const longAgoMs = Date.now() - 100 * HOUR_MS;
  const uploadDuplicate = (): Session => {
    const { session } = visit();
    tenant.holds.hold(session.id, CHUNK);
    tenant.holds.stored(session.id, CHUNK, true);
    session.mark(HOLDS_DUPLICATES, true);
    return session;
  };
  const survivesRestart = async (): Promise<boolean> => {
    await pass(MINUTE_MS / 2);
    restart();
    return tenant.holds.isExpected(longAgoMs);
  };
  tenant.holds.settle(uploadDuplicate().id, [CHUNK], true);
  expect(await survivesRestart()).toBeFalse();
  uploadDuplicate();
  expect([await survivesRestart(), await survivesRestart()]).toEqual([true, true]);
});
