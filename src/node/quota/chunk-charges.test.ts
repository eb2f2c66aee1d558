import { expect, test } from "bun:test";
import { NodeError } from "../../protocol/errors.ts";
import type { ChunkStore } from "../chunks/chunk-store.ts";
import type { Shard } from "../metadata/engine.ts";
import { ChunkCharges, countCharges } from "./chunk-charges.ts";

const ID = new Uint8Array(32).fill(200);
const inPart = <T>(part: number, item: T): T[] => (part === ID[0] ? [item] : []);
const store = { extraBytes: 8, listPart: (part: number) => [inPart(part, { id: ID, bytes: 10_000 })] } as unknown as ChunkStore;
const healthy = { chunkCount: () => 1, referencedChunks: (part: number, after?: Uint8Array) => (after ? [] : inPart(part, ID)) };

test.each(["chunkCount", "referencedChunks"])("a shard whose %s fails does not keep the others from being counted", async (call) => {
  const error = new NodeError("damaged", "the database is corrupt");
  const fail = () => {
    throw error;
  };
  const ledgers = [{ ...healthy, [call]: fail }, healthy].map((shard) => new ChunkCharges(shard as unknown as Shard));
  expect([...(await countCharges(store, ledgers))]).toEqual([[ledgers[0], error]]);
  expect(ledgers.map(({ isCounted, bytes }) => [isCounted, bytes])).toEqual([
    [false, 0],
    [true, 10_008],
  ]);
});
