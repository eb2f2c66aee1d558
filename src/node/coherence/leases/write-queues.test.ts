import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { WriteQueues } from "./write-queues.ts";

const INO = 7;

beforeEach(() => void jest.useFakeTimers());
afterEach(() => void jest.useRealTimers());

class FakeSession {
  ended = false;
  frozenAtMs: number | null = null;

  get silentSinceMs(): number {
    return this.frozenAtMs ?? performance.now();
  }
}

async function advance(ms: number): Promise<void> {
  jest.advanceTimersByTime(ms);
  for (let i = 0; i < 10; i++) await Promise.resolve();
}

/** Sessions that have joined the queue in order, and retry as a client does. `served`: the indexes of those that were served. */
async function queueOf(count: number, locksDirectory = false) {
  const queues = new WriteQueues<FakeSession>();
  const sessions = Array.from({ length: count }, () => new FakeSession());
  const served: number[] = [];
  const ask = async (index: number): Promise<void> => {
    while (await queues.join(sessions[index], INO, locksDirectory));
    served.push(index);
  };
  for (const index of sessions.keys()) void ask(index);
  await advance(0);
  return { queues, sessions, served, ask };
}

test("[SHARE-3] sessions get the turn in order of arrival, and one that returns goes to the back", async () => {
  const { queues, sessions, served, ask } = await queueOf(3);
  for (const index of [0, 1, 2, 0]) {
    expect(served.at(-1)).toBe(index);
    queues.leave(sessions[index], [INO]);
    if (served.length === 1) void ask(0);
    await advance(0);
  }
  expect(served).toEqual([0, 1, 2, 0]);
  expect(queues.isEmpty).toBe(true);
});

test("[SHARE-3] a frozen holder loses the turn after 2.5 s, and frozen or ended waiters cost no further time", async () => {
  const { queues, sessions } = await queueOf(4);
  for (const session of sessions.slice(0, 3)) session.frozenAtMs = performance.now();
  sessions[3].ended = true;
  let hasTurn = false;
  void queues.join(new FakeSession(), INO, false).then((isWaiting) => {
    hasTurn = !isWaiting;
  });
  await advance(2_400);
  expect(hasTurn).toBe(false);
  await advance(200);
  expect(hasTurn).toBe(true);
});

test("a live holder keeps the turn for 10 s, and waiters keep their order across repeated requests", async () => {
  const { served } = await queueOf(3);
  for (let i = 0; i < 99; i++) await advance(100);
  expect(served).toEqual([0]);
  await advance(200);
  expect(served).toEqual([0, 1]);
});

test("a commit waits for the holder, and its session keeps the turn for 1 s to retry", async () => {
  const { queues, sessions, served, ask } = await queueOf(1);
  const older = new FakeSession();
  let isAdmitted = false;
  void queues.admit(older, [INO], false).then(() => {
    isAdmitted = true;
  });
  await advance(100);
  expect(isAdmitted).toBe(false);
  queues.leave(sessions[0], [INO]);
  void ask(0);
  await advance(900);
  expect([isAdmitted, served]).toEqual([true, [0]]);
  await advance(200);
  expect(served).toEqual([0, 0]);
});

test.each([
  [true, [0, 1]],
  [false, [0]],
])("a holder that waits for a directory yields only to waiters that may lock one (%p)", async (locksDirectory, expected) => {
  const { queues, sessions, served } = await queueOf(2, locksDirectory);
  queues.yieldToDirectoryLocks(sessions[0], [INO]);
  await advance(0);
  expect(served).toEqual(expected);
});

test("an extended turn outlasts one commit, and only its holder can keep it", async () => {
  const { queues, sessions, served } = await queueOf(3);
  for (const session of sessions) queues.keep(session, INO);
  const counts: number[] = [];
  for (const index of [0, 0, 1]) {
    queues.committed(sessions[index], [INO], Promise.resolve());
    await advance(0);
    await advance(1_500);
    counts.push(served.length);
  }
  expect(counts).toEqual([1, 2, 3]);
});

test("an extended turn ends when its commit has waited 1 s for a recall", async () => {
  const { queues, sessions, served } = await queueOf(2);
  queues.keep(sessions[0], INO);
  queues.committed(sessions[0], [INO], Promise.withResolvers().promise);
  await advance(900);
  expect(served).toEqual([0]);
  await advance(200);
  expect(served).toEqual([0, 1]);
});

test("one session cannot occupy more than 256 queues", async () => {
  const queues = new WriteQueues<FakeSession>();
  const greedy = new FakeSession();
  for (let ino = 1; ino <= 300; ino++) await queues.join(greedy, ino, false);
  expect(await queues.join(new FakeSession(), 257, false)).toBe(false);
  const blocked = queues.join(new FakeSession(), 256, false);
  await advance(5_000);
  expect(await blocked).toBe(true);
});
