import { expect, test } from "bun:test";
import { UnsupportedError } from "#common/protocol/errors.ts";
import { RECEIPTS_MAX } from "#common/protocol/limits.ts";
import type { ChunkReceipt } from "#common/protocol/messages.ts";
import { ReceiptBatches } from "./receipt-batches.ts";

/** Presents `count` receipts in one tick to an owner that accepts every second one. Returns its requests, with the number of receipts. */
async function present(count: number, takesBatches: boolean): Promise<string[]> {
  const requests: string[] = [];
  const isEven = ({ id }: ChunkReceipt): boolean => (id[0] ?? 0) % 2 === 0;
  const call = async (op: string, request: ChunkReceipt & { receipts: ChunkReceipt[] }) => {
    if (op === "chunkReceipts" && !takesBatches) throw new UnsupportedError("the node", { flag: "", since: "", description: "" } as never);
    requests.push(`${op} ${request.receipts?.length ?? 1}`);
    return { response: op === "chunkStored" ? { isStored: isEven(request) } : { areStored: request.receipts.map(isEven) } };
  };
  const batches = new ReceiptBatches({ call, terms: null } as never);
  const receipts = Array.from({ length: count }, (_, n) => ({ id: Uint8Array.of(n), receipt: new Uint8Array() }));
  expect(await Promise.all(receipts.map((receipt) => batches.present(receipt, 1_000)))).toEqual(receipts.map(isEven));
  return requests;
}

test("the receipts of one tick share a request as far as they fit, and each gets its own result", async () => {
  expect(await present(RECEIPTS_MAX + 3, true)).toEqual([`chunkReceipts ${RECEIPTS_MAX}`, "chunkReceipts 3"]);
});

test("an older node gets a request for each receipt", async () => {
  expect(await present(2, false)).toEqual(["chunkStored 1", "chunkStored 1"]);
});
