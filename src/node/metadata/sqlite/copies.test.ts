import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { dentryKey } from "#common/protocol/model/record-keys.ts";
import { cleanUp, tempDirectory } from "#test/support/resources.ts";
import { makeDelta } from "../testing/deltas.ts";
import { corruptionOfCopy } from "./scrub.ts";
import { SqliteShard } from "./shard.ts";

afterAll(cleanUp);

test("[CLUSTER-4] concurrent copies of a shard are all whole, and have every delta from before their request", async () => {
  const directory = tempDirectory("copies-");
  const shard = new SqliteShard(join(directory, "shard.db"));
  const copy = async (path: string, wantedSeq: number): Promise<void> => {
    expect(await shard.copyTo(path)).toBeGreaterThanOrEqual(wantedSeq);
    expect(await corruptionOfCopy(path)).toBeNull();
  };
  const copies: Promise<void>[] = [];
  for (let id = 1; id <= 5; id++) {
    const put = { key: dentryKey(1, new Uint8Array(16).fill(id)), link: 5, chunks: [], value: new Uint8Array(1_500_000) };
    const { seq } = await shard.commit({ session: new Uint8Array(16), delta: makeDelta(id, { puts: [put] }) });
    copies.push(copy(join(directory, `a${id}`), seq), copy(join(directory, `b${id}`), seq));
  }
  await Promise.all(copies).finally(() => shard.close());
});
