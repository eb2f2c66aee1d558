import { afterAll, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { OperationRecord } from "#common/metrics/operation-times.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { LapsedRanges } from "#node/coherence/leases/lapsed-ranges.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount } from "#test/support/mount/local-mount.ts";
import { DelayRelay } from "#test/support/node/delay-relay.ts";
import { cleanUp } from "#test/support/resources.ts";
import { FsError } from "../posix/errno.ts";
import { ChangedRanges } from "./changed-ranges.ts";

const TIMEOUT_MS = 60_000;

afterAll(cleanUp);

test("offsets are withheld, except for a minute after the node has asked for some", async () => {
  using clock = spyOn(performance, "now");
  const ranges = new ChangedRanges();
  /** Whether each request of a commit names its bytes. */
  const told = async (atMs: number, ino: number, hasLapsed: boolean): Promise<boolean[]> => {
    clock.mockReturnValue(atMs);
    const requests: boolean[] = [];
    await ranges.send({ changed: [{ ino, ranges: [{ start: 0, end: 1 }] }] } as Delta, true, async ({ changed }) => {
      requests.push(changed !== null);
      if (hasLapsed && changed === null) throw new FsError("EIO", "refused", { cause: new NodeError("lapsed") });
    });
    return requests;
  };
  expect(await told(0, 1, false)).toEqual([false]);
  expect(await told(0, 2, true)).toEqual([false, true]);
  expect(await told(59_000, 3, true)).toEqual([true]);
  expect(await told(61_000, 1, false)).toEqual([false]);
});

test(
  "the files of a silent mount cost one refused commit together, which counts as no error",
  async () => {
    const node = await TestNode.start();
    const relay = await DelayRelay.open(node.address);
    const tenant = { node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
    const next = await LocalMount.start(tenant);
    const silent = await LocalMount.start({ ...tenant, node: { address: relay.addr, identity: (name) => node.identity(name) } });
    const names = ["a", "b", "c", "d"];
    for (const name of names) await silent.put(name, "old");
    await silent.volume.namespace.shard.flush();
    const resume = relay.stall();
    await Promise.all(names.map((name) => next.stat(name)));
    using watch = spyOn(LapsedRanges.prototype, "watch");
    using ended = spyOn(OperationRecord.prototype, "ended");
    for (const name of names) {
      await next.put(name, "new", "end");
      await next.fsync(name);
    }
    const refusals = watch.mock.results.filter(({ type }) => type === "throw").length;
    const errors = ended.mock.calls.flatMap(([, error]) => error ?? []);
    resume();
    for (const mount of [silent, next]) await mount.opened.close();
    await node.stop();
    expect(refusals).toBe(1);
    expect(errors).not.toContain("lapsed");
  },
  TIMEOUT_MS,
);
