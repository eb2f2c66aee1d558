import { expect, spyOn, test } from "bun:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { HandshakeQueue } from "./handshake-queue.ts";

function connect(queue: HandshakeQueue, count: number) {
  const paused = new Set<number>();
  const closed: number[] = [];
  const sockets = Array.from({ length: count }, (_, index) => ({
    pause: () => paused.add(index),
    resume: () => paused.delete(index),
    terminate: () => closed.push(index),
  }));
  for (const socket of sockets) queue.add(socket);
  return { sockets, paused, closed };
}

test("a lone handshake starts at once, and a crowd's start newest first", async () => {
  const queue = new HandshakeQueue();
  const { sockets, paused } = connect(queue, 6);
  expect([...paused]).toEqual([1, 2, 3, 4, 5]);
  queue.remove(sockets[4]);
  await nextIteration();
  expect([...paused]).toEqual([1, 2, 4]);
  await nextIteration();
  expect([...paused]).toEqual([4]);
});

test("the oldest of a long queue are closed before their clients give up", async () => {
  using now = spyOn(performance, "now").mockReturnValue(0);
  const { closed } = connect(new HandshakeQueue(() => true), 35);
  await nextIteration();
  expect(closed).toEqual([]);
  now.mockReturnValue(4_500);
  await nextIteration();
  expect(closed).toEqual([0, 1, 2]);
});

test("a backlog delays handshakes, but cannot stop them", async () => {
  const { paused } = connect(new HandshakeQueue(() => true), 1);
  for (let i = 0; i < 10; i++) await nextIteration();
  expect(paused.size).toBe(1);
  for (let i = 0; i < 1_000; i++) await nextIteration();
  expect(paused.size).toBe(0);
});
