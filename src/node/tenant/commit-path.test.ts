import { expect, test } from "bun:test";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";

const ns = "default";
const puts = [{ key: inodeKey(5), link: 0, chunks: [], value: new Uint8Array(1) }];
/** These round trips are enough for the response to a request that does not wait. */
const ROUND_TRIPS = 20;

test("[SHARE-2] a probe for an applied delta waits for that delta's recalls", async () => {
  const node = await TestNode.start();
  const [recalled, acknowledged] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  try {
    const onRecall = (): Promise<void> => {
      recalled.resolve();
      return acknowledged.promise;
    };
    const [reader, writer] = [await node.client("t", { onRecall }), await node.client("t")];
    await reader.call("commit", { ns, delta: makeDelta(1, { puts, leases: [5] }) });
    const first = writer.call("commit", { ns, delta: makeDelta(1, { puts }) });
    await recalled.promise;
    const probe = writer.call("commit", { ns, delta: makeDelta(1, {}) });
    for (let i = 0; i < ROUND_TRIPS; i++) await writer.call("sync", { ns });
    const status = Bun.peek.status(probe);
    acknowledged.resolve();
    await first;
    expect((await probe).response).toMatchObject({ ok: true, replayed: true });
    expect(status).toBe("pending");
  } finally {
    await node.stop();
  }
});
