import { expect, spyOn, test } from "bun:test";
import { FIRST_NAMESPACE_EPOCH } from "#common/protocol/model/namespace-epochs.ts";
import { LazyShard } from "#node/metadata/lazy-shard.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";

test("the first grant does not take a client that still waits for the response to its hello for an old one", async () => {
  const node = await TestNode.start();
  const held = Promise.withResolvers<void>();
  try {
    const waiting = await node.client("acme");
    await waiting.call("keyPut", { epoch: 1, wrapped: Uint8Array.of(1) });
    await waiting.call("commit", { ns: "default", delta: makeDelta(1, {}) });
    // A hello after a reconnect waits for the state of each namespace that its client has used.
    const { state } = LazyShard.prototype;
    using asked = spyOn(LazyShard.prototype, "state").mockImplementation(async function (this: LazyShard) {
      await held.promise;
      return state.call(this);
    });
    await node.restart();
    await until(() => asked.mock.calls.length > 0, "the client's hello");
    const issuer = await node.client("acme");
    await issuer.call("keyPut", { epoch: FIRST_NAMESPACE_EPOCH, wrapped: Uint8Array.of(2) });
    expect((await issuer.call("keyList", {})).response.keys.map(({ epoch }) => epoch)).toEqual([1, FIRST_NAMESPACE_EPOCH]);
  } finally {
    held.resolve();
    await node.stop();
  }
});
