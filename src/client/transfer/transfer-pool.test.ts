import { afterEach, beforeAll, beforeEach, describe, expect, spyOn, test } from "bun:test";
import { closeSync, openSync } from "node:fs";
import { type ChunkRef, sealedBlockRange, sealedChunkBytes } from "#client/crypto/chunk-seal.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { REPLY_HEAD_BYTES } from "#common/process/reply-slots.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { until } from "#test/support/deadline.ts";
import { startTestChunkNode, type TestChunkNode, type TestIdentities, testIdentities } from "./testing/chunk-node.ts";
import { TransferPool } from "./transfer-pool.ts";
import { spawnChunkWorker, type WorkerLike } from "./worker-thread.ts";

const TIMEOUT_MS = 10_000;
const CELLS = 512;
const keys = { keys: [{ epoch: 1, key: Uint8Array.from({ length: 32 }, (_, i) => i) }] };

let identities: TestIdentities;
let node: TestChunkNode;
let arena: SharedArrayBuffer;
let pool: TransferPool;
let warnings: string[];
let spawned: WorkerLike[];

beforeAll(async () => {
  identities = await testIdentities();
});
beforeEach(async () => {
  node = await startTestChunkNode(identities.node);
  arena = new SharedArrayBuffer(CELLS * BLOCK_BYTES);
  warnings = [];
  spawned = [];
});
afterEach(async () => {
  await pool.close();
  node.stop();
});

async function start(workers: number, inline: boolean, spawn: () => WorkerLike = spawnChunkWorker): Promise<void> {
  pool = new TransferPool({
    arena,
    workers,
    inline,
    keys,
    node: {
      addrs: [`127.0.0.1:${node.port}`],
      tls: identities.client,
      sessionId: crypto.getRandomValues(new Uint8Array(16)),
      clientVersion: "test",
      requestTimeoutMs: TIMEOUT_MS,
      connectTimeoutMs: TIMEOUT_MS,
      rdma: null,
    },
    log: (message) => warnings.push(message),
    spawn: () => {
      const worker = spawn();
      spawned.push(worker);
      return worker;
    },
  });
  await pool.start();
}

function cell(index: number, bytes = BLOCK_BYTES): Uint8Array {
  return new Uint8Array(arena, index * BLOCK_BYTES, bytes);
}

/** Cells first, first + 1, ... filled with bytes that depend on the seed. */
function fill(first: number, bytes: number, seed: number): number[] {
  const cells = Array.from({ length: Math.ceil(bytes / BLOCK_BYTES) }, (_, i) => first + i);
  for (const [i, index] of cells.entries()) {
    const view = new Uint32Array(arena, index * BLOCK_BYTES, BLOCK_BYTES / 4);
    for (let j = 0; j < view.length; j++) view[j] = Math.imul(j + 1, 2654435761) ^ (seed * 7919 + i * 104729);
  }
  return cells;
}

function same(a: Uint8Array, b: Uint8Array): boolean {
  return Buffer.compare(a, b) === 0;
}

async function rejection(promise: Promise<unknown>): Promise<unknown> {
  return await promise.then(
    () => new Error("did not reject"),
    (error: unknown) => error,
  );
}

describe.each([
  ["in Workers", false],
  ["small ones on the calling thread", true],
])("%s", (_where, inline) => {
  beforeEach(() => start(2, inline));

  test("chunks of any size go out and come back", async () => {
    for (const bytes of [1, 100, BLOCK_BYTES, BLOCK_BYTES + 1, 5 * BLOCK_BYTES - 3, CHUNK_MAX_BYTES]) {
      const cells = fill(0, bytes, bytes);
      const ref = await pool.put(cells, bytes, TIMEOUT_MS);
      expect(ref.bytes).toBe(bytes);
      expect(ref.id.length).toBe(32);
      const stored = node.chunks.get(ref.id.toHex());
      expect(stored?.length).toBe(sealedChunkBytes(bytes));
      const back = cells.map((c) => 100 + c);
      await pool.get(ref, 0, back, TIMEOUT_MS);
      for (const [i, c] of back.entries()) {
        const length = Math.min(BLOCK_BYTES, bytes - i * BLOCK_BYTES);
        expect(same(cell(c, length), cell(cells[i] as number, length)), `block ${i} of ${bytes} bytes`).toBe(true);
      }
    }
  });

  test("one block of a large chunk costs one request for exactly that block", async () => {
    const cells = fill(0, 10 * BLOCK_BYTES, 1);
    const ref = await pool.put(cells, 10 * BLOCK_BYTES, TIMEOUT_MS);
    await pool.get(ref, 7, [200], TIMEOUT_MS);
    expect(same(cell(200), cell(7))).toBe(true);
    const { offset, length } = sealedBlockRange(ref.bytes, 7, 1);
    expect(node.gets).toEqual([`${offset}+${length}`]);
  });

  test("many at once, more than there are buffers", async () => {
    const jobs = Array.from({ length: 60 }, (_, i) => ({ cells: fill(i * 4, 4 * BLOCK_BYTES, i), small: fill(300 + i, 500, i) }));
    const refs = await Promise.all(
      jobs.flatMap(({ cells, small }) => [pool.put(cells, 4 * BLOCK_BYTES, TIMEOUT_MS), pool.put(small, 500, TIMEOUT_MS)]),
    );
    expect(new Set(refs.map((ref) => ref.id.toHex())).size).toBe(120);
    await Promise.all(jobs.map((_, i) => pool.get(refs[2 * i] as ChunkRef, 2, [400 + i], TIMEOUT_MS)));
    for (let i = 0; i < 60; i++) expect(same(cell(400 + i), cell(i * 4 + 2))).toBe(true);
  });

  test("a node's error keeps its class and code", async () => {
    node.beforePut = () => {
      throw new NodeError("no_space", "disk full");
    };
    const error = await rejection(pool.put(fill(0, 1000, 1), 1000, TIMEOUT_MS));
    expect(error).toBeInstanceOf(NodeError);
    expect((error as NodeError).code).toBe("no_space");
    const missing: ChunkRef = { id: new Uint8Array(32), epoch: 1, bytes: 1000 };
    expect(((await rejection(pool.get(missing, 0, [0], TIMEOUT_MS))) as NodeError).code).toBe("not_found");
  });

  test("a changed, shortened or exchanged chunk is an IntegrityError, and its cell is left alone", async () => {
    const ref = await pool.put(fill(0, 1000, 1), 1000, TIMEOUT_MS);
    const stored = node.chunks.get(ref.id.toHex()) as Uint8Array;
    cell(9).fill(0xee);
    stored[40] = (stored[40] as number) ^ 1;
    expect(await rejection(pool.get(ref, 0, [9], TIMEOUT_MS))).toBeInstanceOf(IntegrityError);
    node.chunks.set(ref.id.toHex(), stored.subarray(0, 500));
    expect(await rejection(pool.get(ref, 0, [9], TIMEOUT_MS))).toBeInstanceOf(IntegrityError);
    const other = await pool.put(fill(1, 1000, 2), 1000, TIMEOUT_MS);
    node.chunks.set(ref.id.toHex(), node.chunks.get(other.id.toHex()) as Uint8Array);
    expect(await rejection(pool.get(ref, 0, [9], TIMEOUT_MS))).toBeInstanceOf(IntegrityError);
    expect(cell(9).every((byte) => byte === 0xee)).toBe(true);
  });

  test("a slow transfer times out, and the next one works", async () => {
    const cells = fill(0, 3 * BLOCK_BYTES, 1);
    const gate = Promise.withResolvers<void>();
    node.beforePut = () => gate.promise;
    const error = await rejection(pool.put(cells, 3 * BLOCK_BYTES, 50));
    expect(error).toBeInstanceOf(TransportError);
    expect((error as TransportError).kind).toBe("timeout");
    gate.resolve();
    expect((await pool.put(cells, 3 * BLOCK_BYTES, TIMEOUT_MS)).bytes).toBe(3 * BLOCK_BYTES);
  });

  test("wrong arguments are refused", async () => {
    const ref = await pool.put([0], 1000, TIMEOUT_MS);
    expect(await rejection(pool.put([0, 1, 2], BLOCK_BYTES, TIMEOUT_MS))).toBeInstanceOf(RangeError);
    expect(await rejection(pool.put([CELLS], 10, TIMEOUT_MS))).toBeInstanceOf(RangeError);
    expect(await rejection(pool.put([], 0, TIMEOUT_MS))).toBeInstanceOf(RangeError);
    expect(await rejection(pool.get(ref, 0, [-1], TIMEOUT_MS))).toBeInstanceOf(RangeError);
    expect(await rejection(pool.get(ref, 1, [0], TIMEOUT_MS))).toBeInstanceOf(RangeError);
  });

  test("close() fails running and later transfers as closed", async () => {
    node.beforePut = () => Bun.sleep(5_000);
    const pending = rejection(pool.put([0, 1, 2], 3 * BLOCK_BYTES, TIMEOUT_MS));
    const small = rejection(pool.put([5], 10, TIMEOUT_MS));
    await Bun.sleep(20);
    await pool.close();
    expect(((await pending) as TransportError).kind).toBe("closed");
    expect(((await small) as TransportError).kind).toBe("closed");
    expect(await rejection(pool.put([0], 10, TIMEOUT_MS))).toBeInstanceOf(TransportError);
  });
});

describe("when a Worker dies", () => {
  /** Crashes a Worker with an unreadable message, as an uncaught error would. */
  const kill = (worker: WorkerLike | undefined) => worker?.postMessage(null);

  test("another Worker runs its jobs", async () => {
    await start(2, false);
    const cells = fill(0, 3 * BLOCK_BYTES, 1);
    const gate = Promise.withResolvers<void>();
    let waiting = 0;
    node.beforePut = () => {
      waiting++;
      return gate.promise;
    };
    const puts = [0, 10].map((first) => pool.put(fill(first, 3 * BLOCK_BYTES, first), 3 * BLOCK_BYTES, TIMEOUT_MS));
    await until(() => waiting === 2, "a put of each Worker");
    kill(spawned[0]);
    await until(() => waiting === 3, "the repeated put");
    gate.resolve();
    for (const ref of await Promise.all(puts)) expect(ref.bytes).toBe(3 * BLOCK_BYTES);
    expect(spawned.length).toBe(3);
    expect(pool.workerCount).toBe(2);
    expect(pool.fallbacks).toEqual([]);
    expect(warnings.length).toBe(1);
    expect((await pool.put(cells, 3 * BLOCK_BYTES, TIMEOUT_MS)).epoch).toBe(1);
  });

  test("[FALLBACK-1] repeatedly, it is not restarted but reported, and waiting jobs fail instead of hanging", async () => {
    await start(1, false);
    node.beforePut = () => Bun.sleep(60_000);
    const pending = rejection(pool.put([0, 1, 2], 3 * BLOCK_BYTES, TIMEOUT_MS));
    for (let i = 0; i < 6; i++) {
      while (spawned.length === i) await Bun.sleep(5);
      kill(spawned[i]);
    }
    const error = await pending;
    expect(error).toBeInstanceOf(TransportError);
    await until(() => pool.workerCount === 0);
    expect(((await rejection(pool.put([0], 10, TIMEOUT_MS))) as TransportError).kind).toBe("closed");
    expect(spawned.length).toBe(6);
    expect(pool.fallbacks).toEqual([{ part: "workers", message: expect.stringContaining("1 of 1 chunk workers have failed") }]);
  });
});

test("a small transfer goes to a Worker only during a backlog, and those of one tick share a message", async () => {
  await start(2, true);
  const posts = spawned.map((worker) => spyOn(worker, "postMessage"));
  const ref = await pool.put(fill(0, 1000, 1), 1000, TIMEOUT_MS);
  const messagesFor = async (gets: number): Promise<number[]> => {
    const cells = fill(10, gets * BLOCK_BYTES, 2);
    for (const post of posts) post.mockClear();
    await Promise.all(cells.map((into) => pool.get(ref, 0, [into], TIMEOUT_MS)));
    expect(cells.every((into) => same(cell(into, 1000), cell(0, 1000)))).toBe(true);
    return posts.map((post) => post.mock.calls.length);
  };
  expect([await messagesFor(3), await messagesFor(20)]).toEqual([
    [0, 0],
    [1, 1],
  ]);
  pool.relieveWhile(() => true);
  expect(await messagesFor(3)).toEqual([1, 0]);
});

test("without a node the pool starts and logs it, and transfers time out", async () => {
  node.stop();
  await start(1, false);
  const error = await rejection(pool.put(fill(0, 1000, 1), 1000, 200));
  expect((error as TransportError).kind).toBe("timeout");
  await until(() => warnings.length > 0, "the warning");
  expect(warnings[0]).toContain(`127.0.0.1:${node.port}`);
});

test("a connection lost during a transfer is reopened", async () => {
  await start(1, false);
  await pool.put(fill(0, 1000, 1), 1000, TIMEOUT_MS);
  expect(node.connections).toBe(1);
  let first = true;
  node.beforeGet = async () => {
    if (!first) return;
    first = false;
    node.dropConnections();
    await Bun.sleep(50);
  };
  const ref = await pool.put(fill(0, 1000, 1), 1000, TIMEOUT_MS);
  await pool.get(ref, 0, [5], TIMEOUT_MS);
  expect(same(cell(5, 1000), cell(0, 1000))).toBe(true);
  expect(node.connections).toBe(2);
});

test("a Worker writes every reply, whether or not an earlier wake-up is still on its way", async () => {
  await start(1, false);
  const fd = openSync("/dev/null", "w");
  const { replySlots } = pool;
  for (let round = 0; round < 200; round++) {
    const slots = [0, 1, 2].slice(round % 3);
    for (const slot of slots) {
      replySlots.queue(slot, fd, new Int32Array(REPLY_HEAD_BYTES / 4), [cell(slot)]);
      expect(pool.wakeForReply()).toBe(true);
    }
    while (slots.some((slot) => replySlots.resultOf(slot) === null)) await Bun.sleep(0);
    for (const slot of slots) expect(replySlots.resultOf(slot)).toBe(REPLY_HEAD_BYTES + BLOCK_BYTES);
  }
  closeSync(fd);
});
