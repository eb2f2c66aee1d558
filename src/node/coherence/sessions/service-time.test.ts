/** A running node that cannot hear a healthy client, while another waits for that client's range. */
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { LEASE_MS } from "#common/protocol/limits.ts";
import { rangeAt } from "#common/protocol/model/byte-ranges.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { TestNode } from "#node/testing/node.ts";

const FILE = { ns: "default", ino: 7 };
const RANGE = rangeAt(0, 100);
/** These are more slow reads than the node runs for one connection. */
const READS = 200;

let node: TestNode;
beforeEach(async () => {
  node = await TestNode.start();
});
afterEach(() => node.stop());

/** The holder has buffered writes, and has received a recall for which it must flush them. */
async function recalledHolder() {
  const [recalled, flushed] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const holder = await node.client("acme", {
    onRangeRecall: async () => {
      recalled.resolve();
      await flushed.promise;
      return { yielded: RANGE };
    },
  });
  const lostFiles = async (): Promise<number[]> =>
    (await holder.call("rangeClaim", { kind: "declare", files: [{ ...FILE, ranges: [RANGE] }] })).response.lost;
  await holder.call("rangeClaim", { kind: "declare", files: [] });
  expect(await lostFiles()).toEqual([]);
  // This call fails when the test ends.
  (await node.client("acme")).call("rangeFlush", { ...FILE, range: RANGE }).catch(() => undefined);
  await recalled.promise;
  return { holder, lostFiles };
}

test("[SHARE-14] a shutdown that outlasts a lease takes no range", async () => {
  const { lostFiles } = await recalledHolder();
  const { collector } = node.node.maintenance;
  const stop = collector.stop.bind(collector);
  spyOn(collector, "stop").mockImplementation(() => Bun.sleep(LEASE_MS + 500).then(stop));
  await node.restart();
  expect(await lostFiles()).toEqual([]);
});

test("[SHARE-14] a client keeps its range while the node does not read its connection", async () => {
  const { holder, lostFiles } = await recalledHolder();
  const { shard } = (await node.node.tenant("acme")).namespace(FILE.ns);
  const [get, slowDisk] = [shard.get.bind(shard), Bun.sleep(LEASE_MS + 1_000)];
  spyOn(shard, "get").mockImplementation((...request) => slowDisk.then(() => get(...request)));
  await Promise.all(Array.from({ length: READS }, () => holder.call("get", { ns: FILE.ns, keys: [inodeKey(1)] })));
  expect(await lostFiles()).toEqual([]);
});
