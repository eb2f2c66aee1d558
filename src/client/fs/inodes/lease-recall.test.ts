import { expect, test } from "bun:test";
import { LeaseRecall } from "./lease-recall.ts";
import { CLOSE_TO_OPEN } from "./write-order.ts";

test.each([
  [false, 1],
  [true, 0],
])("a recall is overdue until it has invalidated its inodes, unless the leases hold (%p)", async (leasesHold, overdue) => {
  let isStale = false;
  const cache = {
    shard: { recalled: () => {} },
    order: CLOSE_TO_OPEN,
    kernel: null,
    leasesHold: () => leasesHold,
    mountIno: (number) => number,
  };
  const leases = new LeaseRecall(cache, new Map([[7, { markStale: () => (isStale = true) }]]), null);
  const done = leases.recall([7]);
  expect([leases.overdue, isStale]).toEqual([overdue, false]);
  await done;
  expect([leases.overdue, isStale]).toEqual([0, true]);
});
