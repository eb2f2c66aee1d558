/** An outage never turns what a mount does not know into an empty or absent result. The call waits, and gets the whole result later. */
import { afterAll, expect, test } from "bun:test";
import { basename, join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { poolOf, stage } from "../support/mount/staging.ts";

afterAll(cleanUp);

const sh = (directory: string, script: string): Promise<string> =>
  runOk("sh", ["-ec", `cd "$1"; ${script}`, "sh", directory], { timeoutMs: 90_000 });
const sizeOf = async (mount: TestMount): Promise<number> => Number(await runOk("stat", ["-f", "-c", "%b", mount.path]));

/** A node with the namespaces "default" and "two". The first has a directory data/ and a snapshot v1. */
async function site(): Promise<{ node: TestNode; blocks: number }> {
  const node = await TestNode.start();
  await runOk(KISEKI, ["namespace", "create", "two", "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
  const writer = await TestMount.mount(node, { namespace: "default,two" });
  await sh(
    writer.path,
    "echo other > two/f; cd default; mkdir -p data/train data/val; echo train > data/train/f; echo val > data/val/f; echo x > data/labels",
  );
  await runOk(KISEKI, ["snapshot", "create", join(writer.path, "default"), "v1"]);
  const blocks = await sizeOf(writer);
  expect(blocks).toBeGreaterThan(0);
  await writer.unmount();
  return { node, blocks };
}

test("[STAGE-3, OUTAGE-11, SNAP-2] listings that a mount has only in part wait for the node, and do not block a dataset", async () => {
  const { node } = await site();
  const [live, snapshot, all] = await Promise.all([
    TestMount.mount(node),
    TestMount.mount(node, { args: ["-o", "snapshot=v1"] }),
    TestMount.mount(node, { namespace: "all" }),
  ]);
  await Promise.all([stage(poolOf(live), "/data/train"), stage(poolOf(snapshot), "/data/train"), stage(poolOf(all), "/default/data")]);
  await node.kill();
  const waiting = Promise.all([
    sh(live.path, "ls data"),
    sh(snapshot.path, "ls data"),
    sh(all.path, "cat default/.kiseki/snapshots/v1/data/val/f"),
  ]);
  // It returns once the outage has begun.
  expect(await sh(all.path, "ls")).toBe("default\ntwo\n");
  for (const { path } of [live, snapshot]) expect(await sh(path, "cat data/train/f; ls data/train")).toBe("train\nf\n");
  expect(await sh(all.path, "test -e default/data/snapshots || echo absent")).toBe("absent\n");
  await node.restart();
  expect(await waiting).toEqual(["labels\ntrain\nval\n", "labels\ntrain\nval\n", "val\n"]);
  expect(await sh(snapshot.path, "find data -type f | sort")).toBe("data/labels\ndata/train/f\ndata/val/f\n");
  for (const mount of [live, snapshot, all]) await mount.unmount();
});

test("[STAGE-3, OUTAGE-9] a mount that starts without a node knows the size of its filesystem, and waits to list the namespaces", async () => {
  const { node, blocks } = await site();
  // Only a plaintext pool can be adopted with neither its process nor a node.
  const first = await TestMount.mount(node, { namespace: "all", args: ["-o", "cache_encryption=off"] });
  const pool = poolOf(first);
  await stage(pool, "/default/data");
  // The top directory of this dataset leaves it, so the pool has its name but not its attributes.
  await sh(first.path, "mkdir default/changed");
  await stage(pool, "/default/changed");
  await sh(first.path, "chmod 750 default/changed; sync .");
  await first.kill();
  await node.kill();
  const mount = await TestMount.mount(node, { namespace: "all", cacheDir: first.cacheDir, args: ["-o", `pool_id=${basename(pool)}`] });
  const waiting = Promise.all([sh(mount.path, "ls"), sh(mount.path, "cat two/f"), sh(mount.path, "stat -c %a default/changed")]);
  expect(await sh(mount.path, "cat default/data/val/f")).toBe("val\n");
  // The node's disk is shared with other tests, so its figures drift.
  expect(await sizeOf(mount)).toBeWithin(blocks / 2, blocks * 2);
  await node.restart();
  expect(await waiting).toEqual(["default\ntwo\n", "other\n", "750\n"]);
  await mount.unmount();
});

test("[OUTAGE-9] the first statfs of a namespace, in an outage, shows its quota", async () => {
  const { node } = await site();
  await runOk(KISEKI, ["tenant", "limit", "t", "--bytes", "64M", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")]);
  const mount = await TestMount.mount(node, { namespace: "default,two" });
  expect(await sh(mount.path, "cat two/f")).toBe("other\n");
  await node.kill();
  const [size, available] = (await sh(mount.path, "df -B1M --output=size,avail two | tail -n 1")).trim().split(/ +/).map(Number);
  expect(size).toBe(64);
  expect(available).toBeGreaterThan(60);
  await mount.unmount();
});

test("stage --release-all fails for a pool whose process hangs", async () => {
  const { node } = await site();
  const mount = await TestMount.mount(node);
  await stage(poolOf(mount), "/data");
  mount.freeze();
  const result = await run(KISEKI, ["stage", "--release-all", "--cache-dir", mount.cacheDir], { timeoutMs: 60_000 });
  mount.resume();
  expect(result).toMatchObject({ status: 1, stdout: "", stderr: expect.stringContaining("does not respond, so its datasets stay staged") });
  await mount.unmount();
});

test("[OUTAGE-1, SHARE-2] a mount that was cut off while it was frozen waits for the node, and shows no old listing", async () => {
  const node = await TestNode.start();
  const [frozen, other] = [await TestMount.mount(node, { args: ["--log-level", "debug"] }), await TestMount.mount(node)];
  expect(await sh(frozen.path, "mkdir d; touch d/a; sync d; ls d")).toBe("a\n");
  frozen.freeze();
  await sh(other.path, "touch d/b; sync d");
  expect(node.log()).toContain("cut off a client");
  // The mount notices the lost connection, and gets no new one yet.
  node.freeze();
  frozen.resume();
  await until(() => frozen.log().includes("disconnected"), "the mount to notice");
  const listing = sh(frozen.path, "ls d");
  await Bun.sleep(300);
  node.resume();
  expect(await listing).toBe("a\nb\n");
  for (const mount of [frozen, other]) await mount.unmount();
});
