/** What the size of a volume limits, and the size of its snapshots. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, statfsSync } from "node:fs";
import { join } from "node:path";
import { AccessMode } from "#csi/grpc/csi_pb.ts";
import { Code } from "#csi/grpc/status.ts";
import { Fixture } from "../fixtures/fixture.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { adminJson, asAdmin, TestController } from "./support/controller.ts";

const MIB = 2 ** 20;
const VOLUME_BYTES = 16 * MIB;
/** Records, and the encryption of chunks. */
const OVERHEAD_MAX_BYTES = MIB / 8;

let node: TestNode;
let csi: TestController["csi"];

beforeAll(async () => {
  node = await TestNode.start();
  csi = (await TestController.start(node)).csi;
});
afterAll(cleanUp);

const request = (name: string, bytes: number | bigint, snapshotId?: string) => ({
  name,
  volumeCapabilities: [{ mount: {}, accessMode: { mode: AccessMode.MULTI_NODE_MULTI_WRITER } }],
  capacityRange: { requiredBytes: BigInt(bytes) },
  ...(snapshotId === undefined ? {} : { volumeContentSource: { snapshot: { snapshotId } } }),
});
const dd = (path: string, mib: number, from = "/dev/urandom") =>
  run("dd", [`if=${from}`, `of=${path}`, "bs=1M", `count=${mib}`, "conv=fsync", "status=none"]);
const WRITTEN = { status: 0 };
const FULL = { status: 1, stderr: expect.stringContaining("quota exceeded") };
const limitOf = async (on: TestNode, name: string) => (await adminJson(on, "tenant", "limit", "t", "--namespace", name))[0];
const expectMib = (bytes: number, mib: number) => expect(bytes).toBeWithin(mib * MIB, mib * MIB + OVERHEAD_MAX_BYTES);

async function remove(mount: TestMount, name: string): Promise<void> {
  await runOk("rm", [join(mount.path, name)]);
  await runOk("sync", [mount.path]);
}

test("[VOLUME-8] a volume's size limits its live data, and its snapshots count towards the tenant's quota", async () => {
  await csi.createVolume(request("data", VOLUME_BYTES));
  await using mount = await TestMount.mount(node, { namespace: "data" });
  const checkpoint = join(mount.path, "checkpoint");
  for (const name of ["first", "second"]) {
    expect(await dd(checkpoint, 10)).toMatchObject(WRITTEN);
    expectMib(Number((await csi.createSnapshot({ sourceVolumeId: "data", name })).snapshot?.sizeBytes), 10);
    await remove(mount, "checkpoint");
  }
  await until(() => statfsSync(mount.path).bavail * statfsSync(mount.path).bsize > VOLUME_BYTES - MIB, "the free space in df");
  expect(await dd(checkpoint, 10)).toMatchObject(WRITTEN);
  expect(await dd(join(mount.path, "more"), 10)).toMatchObject(FULL);
  await remove(mount, "more");
  const quota = JSON.parse(await runOk(KISEKI, ["quota", mount.path, "--json"]));
  expect(quota.perNamespace).toMatchObject([{ namespace: "data", excludesSnapshots: true }]);
  expectMib(quota.perNamespace[0].bytes.used, 10);
  expectMib(quota.perNamespace[0].snapshots.bytes, 20);
  expect(quota.bytes.used).toBeGreaterThan(30 * MIB);
  expect(await runOk(KISEKI, ["quota", mount.path])).toMatch(/plus snapshots +20/);

  // Content that a snapshot has already is no way around the limit.
  const first = join(mount.path, ".kiseki/snapshots/csi.first/checkpoint");
  expect(await dd(join(mount.path, "more"), 10, first)).toMatchObject(FULL);
  await remove(mount, "more");
  await asAdmin(node, "snapshot", "restore", "kiseki://data/", "csi.first");
  await runOk("cmp", [first, checkpoint]);
  expectMib((await limitOf(node, "data")).used.bytes, 10);
});

test("[VOLUME-8, TRASH-7] a restore in place bypasses the trash if the volume has no space for both states", async () => {
  await csi.createVolume(request("trash", VOLUME_BYTES));
  await using mount = await TestMount.mount(node, { namespace: "trash", args: ["-o", "trash_days=1"] });
  const fill = async (): Promise<void> => {
    for (const name of ["a", "b", "c"]) expect(await dd(join(mount.path, name), 4)).toMatchObject(WRITTEN);
  };
  await fill();
  await csi.createSnapshot({ sourceVolumeId: "trash", name: "before" });
  await fill();
  await asAdmin(node, "snapshot", "restore", "kiseki://trash/", "csi.before");
  for (const name of ["a", "b", "c"]) await runOk("cmp", [name, `.kiseki/snapshots/csi.before/${name}`], { cwd: mount.path });
});

test("[VOLUME-8] a snapshot is restored into exactly its size, also that of a full volume or of repeated content", async () => {
  await csi.createVolume(request("full", VOLUME_BYTES));
  await using mount = await TestMount.mount(node, { namespace: "full" });
  await runOk("sh", ["-c", "for i in $(seq 100); do head -c $((i * 300)) /dev/urandom >$i; done; truncate -s 1G sparse"], {
    cwd: mount.path,
  });
  expect(await dd(join(mount.path, "zeros"), 64, "/dev/zero")).toMatchObject(WRITTEN);
  expect(await dd(join(mount.path, "rest"), 20)).toMatchObject(FULL);
  const { snapshotId, sizeBytes = 0n } = (await csi.createSnapshot({ sourceVolumeId: "full", name: "full" })).snapshot ?? {};
  expect(Number(sizeBytes)).toBeWithin(VOLUME_BYTES - 2 * MIB, VOLUME_BYTES + 1);
  expect((await csi.listSnapshots({ snapshotId })).entries).toMatchObject([{ snapshot: { sizeBytes } }]);

  const tooSmall = { code: Code.outOfRange, message: expect.stringContaining(`has ${sizeBytes} bytes`) };
  await expect(csi.createVolume(request("copy", sizeBytes - 1n, snapshotId))).rejects.toMatchObject(tooSmall);
  expect((await csi.createVolume(request("copy", sizeBytes, snapshotId))).volume?.capacityBytes).toBe(sizeBytes);
  expect((await limitOf(node, "copy")).bytes).toBe(Number(sizeBytes));
  await using copy = await TestMount.mount(node, { namespace: "copy" });
  for (const name of ["100", "rest"]) expect(readFileSync(join(copy.path, name)).equals(readFileSync(join(mount.path, name)))).toBe(true);
});

test("[VOLUME-8] a volume of 0.4.0 limits its live data, and its snapshots and long ids keep working", async () => {
  const fixture = await Fixture.unpack("01afa83-volumes");
  const own = await fixture.startNode();
  const { csi: current } = await TestController.start(own);
  await until(async () => (await limitOf(own, "before")).used.bytes < OVERHEAD_MAX_BYTES, "the count of the history");
  expect((await limitOf(own, "before")).bytes).toBe(VOLUME_BYTES);
  expect((await current.createVolume(request("before", VOLUME_BYTES))).volume?.volumeId).toBe("before");
  await using mount = await TestMount.mount(own, { namespace: "before" });
  expect(await dd(join(mount.path, "new"), 4)).toMatchObject(WRITTEN);
  await current.createSnapshot({ sourceVolumeId: "before", name: "b" });
  const { entries } = await current.listSnapshots({ sourceVolumeId: "before" });
  expect(entries.map(({ snapshot }) => Number(snapshot?.sizeBytes) >> 20).sort()).toEqual([0, 0, 4]);
  await current.createVolume(request("restored", VOLUME_BYTES, "before@csi.a"));
  expectMib((await limitOf(own, "restored")).used.bytes, 1 / 4);

  const { name, snapshotId, volumeId } = await Bun.file(fixture.path("view.json")).json();
  expect((await current.createSnapshot({ sourceVolumeId: "before", name: "n".repeat(100) })).snapshot?.snapshotId).toBe(snapshotId);
  const readers = [{ mount: {}, accessMode: { mode: AccessMode.MULTI_NODE_READER_ONLY } }];
  const view = { ...request(name, MIB, snapshotId), volumeCapabilities: readers };
  expect([volumeId.length, (await current.createVolume(view)).volume?.volumeId]).toEqual([152, volumeId]);
  await current.deleteVolume({ volumeId });
  await current.deleteSnapshot({ snapshotId });
  expect((await current.listSnapshots({ snapshotId })).entries).toEqual([]);
});
