/** Mounts that lose their node together, and return one after the other. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { LEASE_MS } from "#common/protocol/limits.ts";
import { TestNetwork } from "../support/cluster/test-network.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { Locker } from "../support/posix/locker.ts";

afterAll(cleanUp);

test("[SHARE-19] after an outage of the node's link, the first mount that returns gets no lock of another", async () => {
  const network = await TestNetwork.create(["storage", "early", "late"]);
  const node = await TestNode.start({ host: network.host("storage") });
  const [early, late] = [new Locker(), new Locker()];
  for (const [name, locker] of Object.entries({ early, late })) {
    const mount = await TestMount.mount(node, { host: network.host(name) });
    expect(await locker.do(`open f ${join(mount.path, "file")} O_RDWR`)).toBe("ok");
  }
  expect([await late.do("flock f ex"), await early.do("flock f ex")]).toEqual(["ok", "EAGAIN"]);

  await network.disturb([
    ["early", "storage"],
    ["late", "storage"],
  ]);
  // The mounts give up their connections, so that TCP's backoff does not decide when they return.
  await Bun.sleep(3.5 * LEASE_MS);
  await network.disturb([["late", "storage"]]);
  expect(await early.do("flock f ex")).toBe("EAGAIN");
  const status = async (): Promise<string> =>
    runOk(KISEKI, ["status", "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
  expect(await status()).toMatch(/^ {2}recovery t: 1 of 2 clients back; [\d.]+ s left unless more return$/m);

  await network.heal();
  expect(await late.all("write f kept", "fsync f", "close f")).toEqual(["4", "ok", "ok"]);
  expect(await early.all("flock f ex wait", "read f", "close f")).toEqual(["ok", "kept", "ok"]);
  await until(async () => !(await status()).includes("recovery"), "the end of the recovery");
  await Promise.all([early.end(), late.end()]);
});
