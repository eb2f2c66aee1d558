/** A receipt holds nothing, so a segment keeps its plaintext until the owner has accepted it. */
import { expect, test } from "bun:test";
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { TransportError } from "#common/protocol/errors.ts";
import { Segment } from "../inodes/segment.ts";
import { BlockFetcher } from "../read/fetch.ts";
import type { ContentTransfer } from "../shard/chunk-transfer.ts";
import { WriteBuffer } from "./write-buffer.ts";

const DATA = new Uint8Array(1_000).fill(7);
const REF = { id: new Uint8Array(32), epoch: 1, bytes: DATA.length };

/** A segment that a chunk server has stored. `responses`: the owner's, to each presentation of its receipt. */
async function receipted(...responses: (boolean | Error)[]) {
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const requests: string[] = [];
  const transfer: Pick<ContentTransfer, "upload" | "present"> = {
    upload: async ([cell = 0], bytes, _under, target) => {
      expect(arena.bytes(cell).subarray(0, bytes)).toEqual(DATA);
      requests.push(target);
      return { ref: REF, receipt: target === "any" ? new Uint8Array(33) : null };
    },
    present: async () => {
      requests.push("present");
      const response = responses.shift();
      if (typeof response !== "boolean") throw response;
      return response;
    },
  };
  const buffer = new WriteBuffer(new BlockFetcher(arena, transfer as ContentTransfer, { caches: false }), async () => true);
  const segment = new Segment(arena, "default");
  segment.addCells(await arena.take(1));
  buffer.dirtyCells++;
  segment.append(DATA);
  await buffer.uploads.send(segment);
  expect([segment.isMutable, segment.stored, buffer.dirtyCells]).toEqual([false, null, 1]);
  return { buffer, segment, requests };
}

test("[SPACE-12] a chunk whose receipt is refused is uploaded again, at the owner, once for all callers", async () => {
  const { buffer, segment, requests } = await receipted(false);
  await Promise.all([buffer.uploads.hold(segment), buffer.uploads.hold(segment), buffer.uploads.send(segment)]);
  expect([requests, buffer.dirtyCells, segment.upload]).toEqual([["any", "present", "owner"], 0, null]);
});

test("[SPACE-12] an outage of the owner costs neither the plaintext nor a second upload", async () => {
  const { buffer, segment, requests } = await receipted(new TransportError("timeout", "no response"), true);
  await expect(buffer.uploads.hold(segment)).rejects.toThrow("no response");
  expect(segment.copy(0, DATA.length)).toEqual(DATA);
  await buffer.uploads.hold(segment);
  expect([requests, buffer.dirtyCells]).toEqual([["any", "present", "present"], 0]);
});

test.each([true, false])(
  "the receipt of discarded writes is presented, so that the chunk can be released (accepted: %p)",
  async (isAccepted) => {
    const { buffer, segment, requests } = await receipted(isAccepted);
    expect(await buffer.uploads.abandon(segment)).toEqual(isAccepted ? REF : null);
    expect([requests, buffer.dirtyCells]).toEqual([["any", "present"], 0]);
  },
);
