import { expect, test } from "bun:test";
import { NodeError } from "#common/protocol/errors.ts";
import { MIB } from "#common/protocol/limits.ts";
import { until } from "#test/support/deadline.ts";
import { BUFFER_MAX_BYTES, type TransferBuffer, TransferBuffers } from "./transfer-buffers.ts";

/** Buffers of which `furtherMax` segments can be pinned after the first. */
function buffersWith(furtherMax = Number.POSITIVE_INFINITY, idleMs = 3_600_000) {
  const further = new Set<number>();
  const buffers = new TransferBuffers(
    {
      register: async ({ address }) => further.size < furtherMax && further.add(address).size > 0,
      deregister: async ({ address }) => void further.delete(address),
    },
    idleMs,
  );
  /** Asks for `count` buffers. The list grows as they are granted. */
  const ask = async (tenant: string, count: number, bytes = BUFFER_MAX_BYTES): Promise<TransferBuffer[]> => {
    const granted: TransferBuffer[] = [];
    const keep = (buffer: TransferBuffer) => granted.push(buffer);
    for (let i = 0; i < count; i++) buffers.take(tenant, bytes).then(keep, () => undefined);
    await Bun.sleep(0);
    return granted;
  };
  return { buffers, further, ask, [Symbol.dispose]: () => buffers.close(new NodeError("fabric")) };
}

test("a lone tenant gets 64 whole chunks, or many more small bodies, and another tenant still gets 8", async () => {
  using whole = buffersWith();
  expect(await whole.ask("a", 100)).toHaveLength(64);
  expect(await whole.ask("b", 100)).toHaveLength(8);
  using small = buffersWith();
  expect(await small.ask("a", 128, MIB / 4)).toHaveLength(128);
  expect(small.further.size).toBe(0);
});

test("[FABRIC-4] freed memory goes to the waiting tenant that holds least", async () => {
  using pinned = buffersWith(0);
  const [greedy, other] = [await pinned.ask("a", 20), await pinned.ask("b", 20)];
  expect([greedy.length, other.length]).toEqual([8, 0]);
  for (const buffer of greedy.splice(0, 6)) buffer.release();
  await Bun.sleep(0);
  expect([greedy.length, other.length]).toEqual([4, 4]);
});

test("memory that the load needed is unpinned when it is idle, but not while a buffer is held", async () => {
  using idle = buffersWith(Number.POSITIVE_INFINITY, 5);
  const granted = await idle.ask("a", 24);
  expect(idle.further.size).toBe(2);
  const last = granted.pop() as TransferBuffer;
  for (const buffer of granted) buffer.release();
  await until(async () => idle.further.size === 1, "one segment to be released");
  expect([...idle.further]).toEqual([last.segment.address]);
  last.release();
  await until(async () => idle.further.size === 0, "the other to be released");
});

test("a transfer fails instead of waiting for buffers that are all stalled", async () => {
  using pinned = buffersWith(0);
  const granted = await pinned.ask("a", 8);
  const waiting = pinned.buffers.take("a", MIB);
  for (const buffer of granted) buffer.stall();
  await expect(waiting).rejects.toMatchObject({ code: "fabric" });
  granted[3]?.release();
  expect((await pinned.buffers.take("a", MIB)).offset).toBe(3 * BUFFER_MAX_BYTES);
});
