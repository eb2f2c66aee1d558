/** Key rotation while the tenant is mounted: running mounts use the new data key, and older data stays readable. */

import { Database } from "bun:sqlite";
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";

afterAll(cleanUp);

const interval = (node: TestNode, value: string) =>
  runOk(KISEKI, ["policy", "set", `key_health_interval_ms=${value}`, "--data-dir", node.dataDir]);

async function rotate(node: TestNode, ...more: string[]) {
  return await run(KISEKI, ["tenant", "rotate", "t", "--data-addr", node.addr, "--credentials", await node.credentials("t"), ...more]);
}

/** Counts a stopped node's encrypted records by epoch. */
function storedEpochs(node: TestNode): Record<number, number> {
  const path = join(node.dataDir, "tenants", "t", "namespaces", "default", "shard.db");
  using db = new Database(path);
  const counts: Record<number, number> = {};
  // kind 1: inodes; 2: entries. The epoch follows the record's version byte.
  const rows = db.query<{ value: Uint8Array }, []>("SELECT value FROM records WHERE substr(key, 1, 1) IN (x'01', x'02')").all();
  for (const { value } of rows) {
    const epoch = new DataView(value.buffer, value.byteOffset).getUint32(1);
    counts[epoch] = (counts[epoch] ?? 0) + 1;
  }
  return counts;
}

const FILL = (name: string) => ["-c", `for i in 1 2 3; do head -c 200000 /dev/zero | tr '\\0' "${name}" > ${name}$i; done; sync .`];
const SUMS = ["-c", "cat a? b? 2>&1 | sha256sum; ls | tr '\\n' ' '"];

test("[CRED-6] a running mount encrypts with a new data key; a mount that has not fetched the key yet still reads that data", async () => {
  const node = await TestNode.start();
  await interval(node, "1h");
  const late = await TestMount.mount(node);
  await interval(node, "200");
  const mount = await TestMount.mount(node);
  await runOk("bash", FILL("a"), { cwd: mount.path });
  const rotated = await rotate(node);
  expect(rotated).toMatchObject({
    status: 0,
    stderr: "",
    stdout: expect.stringMatching(/^kiseki: tenant t has a new data key, epoch 2: [^\n]*\n$/),
  });
  await until(() => mount.log().includes("a new data key is in use"));
  expect(late.log()).not.toContain("a new data key is in use");
  await runOk("bash", FILL("b"), { cwd: mount.path });
  const sums = await runOk("bash", SUMS, { cwd: mount.path });
  expect(sums).toContain("a1 a2 a3 b1 b2 b3");
  expect(await runOk("bash", SUMS, { cwd: late.path })).toBe(sums);
  expect(late.log()).toContain("a new data key is in use");
  expect(late.log()).not.toMatch(/damaged|corrupt/);
  // It also writes with the new key, and other mounts can read that.
  await runOk("bash", ["-c", "echo late > c && sync c"], { cwd: late.path });
  expect(await runOk("cat", ["c"], { cwd: mount.path })).toBe("late\n");
  await late.unmount();
  await mount.unmount();
  const again = await TestMount.mount(node);
  expect(await runOk("bash", SUMS, { cwd: again.path })).toStartWith(sums.slice(0, 64));
  await again.unmount();
  await node.stop();
  // The first epoch has three files and their entries. The second has four, plus the root directory if its attributes were rewritten.
  const { 1: first, 2: second } = storedEpochs(node);
  expect(first).toBeGreaterThanOrEqual(9);
  expect(second).toBeGreaterThanOrEqual(11);
});

test("a log that is synced line by line survives a rotation, and a rewrite of its record", async () => {
  const node = await TestNode.start();
  await interval(node, "200");
  const mount = await TestMount.mount(node);
  const append = () =>
    runOk("bash", ["-ec", "seq 1000 | dd of=log bs=512 oflag=append,dsync conv=notrunc status=none"], { cwd: mount.path });
  await append();
  expect(await rotate(node)).toMatchObject({ status: 0 });
  await until(() => mount.log().includes("a new data key is in use"));
  await append();
  expect(await rotate(node, "--rewrite")).toMatchObject({ status: 0 });
  await append();
  await mount.unmount();
  const again = await TestMount.mount(node);
  expect(await runOk("cat", ["log"], { cwd: again.path })).toBe((await runOk("seq", ["1000"])).repeat(3));
});

test("[CRED-6] a mount that was disconnected during the rotation continues when it reconnects", async () => {
  const node = await TestNode.start();
  await interval(node, "1h");
  const away = await TestMount.mount(node);
  await runOk("bash", FILL("a"), { cwd: away.path });
  away.freeze();
  expect(await rotate(node)).toMatchObject({ status: 0 });
  expect(await rotate(node)).toMatchObject({ status: 0, stdout: expect.stringContaining("epoch 3") });
  const other = await TestMount.mount(node);
  await runOk("bash", FILL("b"), { cwd: other.path });
  const sums = await runOk("bash", SUMS, { cwd: other.path });
  away.resume();
  expect(await runOk("bash", SUMS, { cwd: away.path })).toBe(sums);
  await away.unmount();
  await other.unmount();
  await node.stop();
});

test("[CRED-6] rotation needs the tenant's KEK and an existing tenant", async () => {
  const node = await TestNode.start();
  expect(await rotate(node)).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: tenant t has no data key yet[^\n]*\n$/) });
  const other = await node.credentials("other");
  const args = ["tenant", "rotate", "t", "--data-addr", node.addr, "--credentials", other];
  expect(await run(KISEKI, args)).toMatchObject({
    status: 4,
    stderr: `kiseki: ${other}: the credentials are for tenant other, not t\n`,
  });
  await node.stop();
  expect(await rotate(node)).toMatchObject({ status: 3 });
});
