/** The controller's CSI calls, as the standard sidecars send them. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { chownSync, linkSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { AccessMode, ControllerCall } from "#csi/grpc/csi_pb.ts";
import { Code } from "#csi/grpc/status.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { failureText } from "../support/usage.ts";
import { adminJson, asAdmin, issuerFileOf, TestController } from "./support/controller.ts";
import { StallingProxy } from "./support/stalling-proxy.ts";

const MIB = 2 ** 20;
const GIB = 2n ** 30n;
const DATASET_MIB = 16;

let node: TestNode;
let controller: TestController;
let csi: TestController["csi"];
/** The content of datasets@v1. */
let dataset: string;

beforeAll(async () => {
  node = await TestNode.start();
  controller = await TestController.start(node);
  csi = controller.csi;
  dataset = tempDirectory("dataset-");
  mkdirSync(join(dataset, "train"), { mode: 0o750 });
  for (let i = 0; i < DATASET_MIB; i++) writeFileSync(join(dataset, `train/${i}`), randomBytes(MIB));
  writeFileSync(join(dataset, "labels"), "cat\n");
  chownSync(join(dataset, "labels"), 1000, 2000);
  linkSync(join(dataset, "labels"), join(dataset, "train/labels"));
  symlinkSync("train/0", join(dataset, "first"));
  await asAdmin(node, "namespace", "create", "datasets");
  await asAdmin(node, "sync", dataset, "kiseki://datasets/");
  await asAdmin(node, "snapshot", "create", "v1", "--namespace", "datasets");
});
afterAll(cleanUp);

const capability = (mode: AccessMode, mountFlags: string[] = []) => ({ mount: { mountFlags }, accessMode: { mode } });
const WRITER = capability(AccessMode.MULTI_NODE_MULTI_WRITER);
const READER = capability(AccessMode.MULTI_NODE_READER_ONLY);
const request = (name: string, more: object = {}) => ({
  name,
  volumeCapabilities: [WRITER],
  capacityRange: { requiredBytes: GIB },
  ...more,
});
const from = (snapshotId: string) => ({ volumeContentSource: { snapshot: { snapshotId } } });
const failure = (code: Code, text = "") => ({ code, message: expect.stringContaining(text) });

async function namespacesLike(prefix: string, ...options: string[]): Promise<string[]> {
  return (await adminJson(node, "namespace", "list", ...options)).map(({ name }) => name).filter((name) => name.startsWith(prefix));
}

async function limitsOf(name: string): Promise<object> {
  return (await adminJson(node, "tenant", "limit", "t", "--namespace", name))[0];
}

async function write(volume: string, name: string, text: string): Promise<void> {
  const directory = tempDirectory("write-");
  writeFileSync(join(directory, name), text);
  await asAdmin(node, "sync", directory, `kiseki://${volume}/`);
}

async function expectDataset(volume: string): Promise<void> {
  const out = tempDirectory("export-");
  await asAdmin(node, "sync", `kiseki://${volume}/`, out);
  const listing = (cwd: string) => runOk("sh", ["-c", "find . ! -type d -printf '%p %m %U:%G %n %l\\n' | sort"], { cwd });
  expect(await listing(out)).toBe(await listing(dataset));
  await runOk("diff", ["-r", dataset, out]);
}

test("[VOLUME-1] a volume is a namespace with a quota, which concurrent and repeated calls create once, and which only grows", async () => {
  const { capabilities } = await csi.controllerGetCapabilities();
  expect(capabilities.map(({ rpc }) => rpc?.type)).toContain(ControllerCall.EXPAND_VOLUME);
  const other = await TestController.start(node);
  const wanted = request("pvc-one", { parameters: { inodes: "5K", "csi.storage.k8s.io/pvc/name": "one" } });
  const responses = await Promise.all([csi, other.csi, csi, other.csi].map((client) => client.createVolume(wanted)));
  for (const { volume } of responses)
    expect(volume).toMatchObject({ volumeId: "pvc-one", capacityBytes: GIB, volumeContext: { fsGroup: "always" } });
  expect(await other.stop()).toBe(0);
  expect(await namespacesLike("pvc-one")).toEqual(["pvc-one"]);
  expect(await limitsOf("pvc-one")).toMatchObject({ bytes: Number(GIB), inodes: 5_000 });
  const larger = { capacityRange: { requiredBytes: 2n * GIB } };
  await expect(csi.createVolume(request("pvc-one", larger))).rejects.toMatchObject(failure(Code.alreadyExists, `has ${GIB} bytes`));
  await expect(csi.createVolume(request("pvc-one", from("datasets@v1")))).rejects.toMatchObject(failure(Code.alreadyExists, "source"));

  for (const requiredBytes of [3n * GIB, 2n * GIB]) {
    const expanded = await csi.controllerExpandVolume({ volumeId: "pvc-one", capacityRange: { requiredBytes } });
    expect(expanded).toMatchObject({ capacityBytes: 3n * GIB, nodeExpansionRequired: false });
  }
  expect((await csi.createVolume(wanted)).volume?.capacityBytes).toBe(3n * GIB);
  expect(await limitsOf("pvc-one")).toMatchObject({ bytes: Number(3n * GIB), inodes: 5_000 });
});

test("[VOLUME-1] a repeated request with another source or other parameters is refused, and changes nothing", async () => {
  await asAdmin(node, "namespace", "create", "sets");
  await write("sets", "labels", "cat");
  for (const name of ["v1", "v2"]) await asAdmin(node, "snapshot", "create", name, "--namespace", "sets");
  const view = (snapshotId: string, parameters = {}) => ({ ...from(snapshotId), volumeCapabilities: [READER], parameters });
  const requests = [
    ...[{}, { inodes: "5K" }, { owner: "1:1" }, { mode: "700" }, { fsGroup: "never" }].map((parameters) => ({ parameters })),
    ...[from("sets@v1"), from("sets@v2"), view("sets@v1"), view("sets@v2"), view("datasets@v1"), view("sets@v1", { stage: "/" })],
  ];
  for (const first of [0, 1, 5, 7, 10]) {
    const name = `pvc-${crypto.randomUUID()}`;
    const { volume } = await csi.createVolume(request(name, requests[first]));
    for (const other of requests.toSpliced(first, 1))
      await expect(csi.createVolume(request(name, other))).rejects.toMatchObject(failure(Code.alreadyExists, name));
    expect((await csi.createVolume(request(name, requests[first]))).volume).toEqual(volume);
    await csi.deleteVolume({ volumeId: volume?.volumeId });
    expect(await namespacesLike(name)).toEqual([]);
  }
  // Neither has a hold left.
  for (const name of ["v1", "v2"]) await asAdmin(node, "snapshot", "delete", name, "--namespace", "sets");
});

test("[VOLUME-9] no id or token has more than 128 bytes", async () => {
  const names = [`pvc-${crypto.randomUUID()}`, "v".repeat(44), "v".repeat(128)];
  for (const [i, name] of [`snapshot-${crypto.randomUUID()}`, "s".repeat(62), "s".repeat(124)].entries()) {
    const sourceVolumeId = (await csi.createVolume(request(names[i] as string))).volume?.volumeId;
    const { snapshotId = "" } = (await csi.createSnapshot({ sourceVolumeId, name })).snapshot ?? {};
    const view = request(`pvc-${crypto.randomUUID()}`, { ...from(snapshotId), volumeCapabilities: [READER] });
    const { volumeId = "" } = (await csi.createVolume(view)).volume ?? {};
    expect(volumeId).toStartWith(`${snapshotId}#`);
    expect(volumeId.length).toBeLessThanOrEqual(128);
    expect((await csi.createVolume(view)).volume?.volumeId).toBe(volumeId);
    await expect(csi.deleteSnapshot({ snapshotId })).rejects.toMatchObject(failure(Code.failedPrecondition, "held"));
    await csi.deleteVolume({ volumeId });
    await csi.deleteSnapshot({ snapshotId });
    await csi.deleteVolume({ volumeId: sourceVolumeId });
  }

  await asAdmin(node, "namespace", "create", "long");
  const snapshots = ["a".repeat(123), "b", "c".repeat(124)];
  for (const name of snapshots) await asAdmin(node, "snapshot", "create", name, "--namespace", "long");
  const { nextToken } = await csi.listSnapshots({ sourceVolumeId: "long", maxEntries: 1 });
  expect(nextToken.length).toBeWithin(1, 129);
  const rest = await csi.listSnapshots({ sourceVolumeId: "long", startingToken: nextToken });
  expect(rest.entries).toMatchObject([{ snapshot: { snapshotId: "long@b" } }]);
  const view = request("pvc-long", { ...from(`long@${snapshots[0]}`), volumeCapabilities: [READER] });
  await expect(csi.createVolume(view)).rejects.toMatchObject(failure(Code.invalidArgument, "shorter name"));
  for (const name of snapshots) await asAdmin(node, "snapshot", "delete", name, "--namespace", "long");
});

test("a request that cannot be met names its cause, and creates nothing", async () => {
  const cases: [object, Code, string][] = [
    [{ name: "" }, Code.invalidArgument, "name"],
    [{ volumeCapabilities: [] }, Code.invalidArgument, "volume_capabilities"],
    [{ volumeCapabilities: [{ block: {}, accessMode: WRITER.accessMode }] }, Code.invalidArgument, "block device"],
    [{ volumeCapabilities: [{ mount: {} }] }, Code.invalidArgument, "access mode"],
    [{ volumeCapabilities: [capability(AccessMode.SINGLE_NODE_WRITER, ["log_file=/x"])] }, Code.invalidArgument, "log_file"],
    [{ capacityRange: { requiredBytes: 2n, limitBytes: 1n } }, Code.invalidArgument, "at most 1 bytes"],
    [{ capacityRange: { requiredBytes: 2n ** 60n } }, Code.outOfRange, "8Pi"],
    [{ parameters: { inode: "5" } }, Code.invalidArgument, '"inode": unknown'],
    [{ parameters: { inodes: "many" } }, Code.invalidArgument, "inodes: expected"],
    [{ parameters: { owner: "alice" } }, Code.invalidArgument, "UID:GID"],
    [{ parameters: { mode: "999" } }, Code.invalidArgument, "octal"],
    [{ parameters: { stage: "../x" } }, Code.invalidArgument, "stage"],
    [{ parameters: { datasets: "datasets" } }, Code.invalidArgument, "datasetReaders"],
    [{ volumeContentSource: { volume: { volumeId: "pvc-one" } } }, Code.invalidArgument, "cloned"],
    [from("datasets@v9"), Code.notFound, "datasets@v9"],
    [from("datasets"), Code.notFound, "does not exist"],
    [{ ...from("no id"), volumeCapabilities: [READER] }, Code.notFound, "no id"],
  ];
  for (const [change, code, text] of cases)
    await expect(csi.createVolume(request("pvc-bad", change))).rejects.toMatchObject(failure(code, text));
  expect(await namespacesLike("pvc-bad")).toEqual([]);
  const unknown = { volumeId: "pvc-bad", volumeCapabilities: [WRITER], capacityRange: { requiredBytes: GIB } };
  await expect(csi.validateVolumeCapabilities(unknown)).rejects.toMatchObject(failure(Code.notFound));
  await expect(csi.controllerExpandVolume(unknown)).rejects.toMatchObject(failure(Code.notFound));
  await expect(csi.deleteVolume({})).rejects.toMatchObject(failure(Code.invalidArgument, "volume_id"));
  for (const id of ["pvc-bad", "../no handle", "none@v1#x"])
    await Promise.all([csi.deleteVolume({ volumeId: id }), csi.deleteSnapshot({ snapshotId: id })]);
});

test("any text can name a volume, and a deleted volume's name can be used again", async () => {
  for (const name of ["Größe 1/2", "x".repeat(128), "all", "all"]) {
    const volumeId = (await csi.createVolume(request(name, { capacityRange: undefined }))).volume?.volumeId;
    expect(volumeId).toMatch(/^csi-[0-9a-f]{32}$/);
    expect((await csi.validateVolumeCapabilities({ volumeId, volumeCapabilities: [WRITER, READER] })).confirmed).toBeDefined();
    await csi.deleteVolume({ volumeId });
  }
  expect(await namespacesLike("csi-")).toEqual([]);
});

test("[VOLUME-2] a deletion can be undone, and spares a volume with snapshots and whatever the driver did not create", async () => {
  await csi.createVolume(request("pvc-undo"));
  await write("pvc-undo", "notes", "keep me");
  const snapshotId = (await csi.createSnapshot({ sourceVolumeId: "pvc-undo", name: "snapshot-undo" })).snapshot?.snapshotId;
  await expect(csi.deleteVolume({ volumeId: "pvc-undo" })).rejects.toMatchObject(failure(Code.failedPrecondition, "has snapshots"));
  await csi.deleteVolume({ volumeId: snapshotId });
  await csi.deleteSnapshot({ snapshotId });
  await expect(csi.deleteVolume({ volumeId: "pvc-undo#static" })).rejects.toMatchObject(failure(Code.failedPrecondition, "did not create"));
  await Promise.all([csi.deleteVolume({ volumeId: "pvc-undo" }), csi.deleteVolume({ volumeId: "pvc-undo" })]);
  expect(await namespacesLike("pvc-undo")).toEqual([]);
  // The table of names now has entries of both kinds of deleted volumes.
  await csi.createVolume(request("pvc-empty"));
  await csi.deleteVolume({ volumeId: "pvc-empty" });
  await csi.createVolume(request("pvc-next"));
  await asAdmin(node, "namespace", "undelete", "pvc-undo");
  expect(await asAdmin(node, "cat", "kiseki://pvc-undo/notes")).toBe("keep me");

  await asAdmin(node, "namespace", "create", "pvc-foreign");
  const foreign = { volumeId: "pvc-foreign", capacityRange: { requiredBytes: GIB } };
  await expect(csi.createVolume(request("pvc-foreign"))).rejects.toMatchObject(failure(Code.alreadyExists, "did not create"));
  await expect(csi.deleteVolume(foreign)).rejects.toMatchObject(failure(Code.failedPrecondition, "did not create"));
  await expect(csi.controllerExpandVolume(foreign)).rejects.toMatchObject(failure(Code.invalidArgument, "static"));
  await expect(csi.deleteSnapshot({ snapshotId: "datasets@v1" })).rejects.toMatchObject(failure(Code.failedPrecondition, "did not create"));
  expect(await limitsOf("pvc-foreign")).not.toHaveProperty("bytes");
});

test("snapshots are created once, have unique names, and are listed in pages", async () => {
  for (const name of ["pvc-a", "pvc-b"]) await csi.createVolume(request(name));
  const create = async (sourceVolumeId: string, name: string) => (await csi.createSnapshot({ sourceVolumeId, name })).snapshot;
  const [first, again] = await Promise.all([create("pvc-a", "s1"), create("pvc-a", "s1")]);
  expect(first).toMatchObject({ snapshotId: "pvc-a@csi.s1", sourceVolumeId: "pvc-a", readyToUse: true });
  expect(Number(first?.creationTime?.seconds)).toBeWithin(Date.now() / 1_000 - 600, Date.now() / 1_000 + 1);
  expect(again).toEqual(first);
  await expect(create("pvc-b", "s1")).rejects.toMatchObject(failure(Code.alreadyExists, "pvc-a"));
  await expect(create("pvc-none", "s2")).rejects.toMatchObject(failure(Code.notFound));
  for (const id of ["datasets", "datasets@v1#x", "pvc-a#part"])
    await expect(create(id, "s2")).rejects.toMatchObject(failure(Code.invalidArgument, "static"));
  const ofSidecar = `snapshot-${crypto.randomUUID()}`;
  const created = await create("pvc-b", ofSidecar);
  expect(await create("pvc-b", ofSidecar)).toEqual(created);
  await csi.deleteSnapshot({ snapshotId: created?.snapshotId });
  await create("pvc-a", "s2");
  await create("pvc-b", "s3");

  const list = async (filter: object) => {
    const { entries, nextToken } = await csi.listSnapshots(filter);
    return { ids: entries.map(({ snapshot }) => snapshot?.snapshotId), nextToken };
  };
  const page = await list({ maxEntries: 2 });
  expect(page.ids).toEqual(["datasets@v1", "pvc-a@csi.s1"]);
  await csi.deleteSnapshot({ snapshotId: "pvc-a@csi.s1" });
  expect(await list({ maxEntries: 2, startingToken: page.nextToken })).toEqual({ ids: ["pvc-a@csi.s2", "pvc-b@csi.s3"], nextToken: "" });
  expect((await list({ sourceVolumeId: "pvc-b" })).ids).toEqual(["pvc-b@csi.s3"]);
  expect((await list({ snapshotId: "datasets@v1" })).ids).toEqual(["datasets@v1"]);
  expect((await list({ snapshotId: "pvc-a@csi.s1" })).ids).toEqual([]);
  await expect(list({ startingToken: "7" })).rejects.toMatchObject(failure(Code.aborted));
});

test("[VOLUME-3, SNAP-12] a read-only volume of a snapshot is no copy, and the snapshot stays until the last such volume is deleted", async () => {
  await csi.createVolume(request("pvc-source"));
  const snapshotId = (await csi.createSnapshot({ sourceVolumeId: "pvc-source", name: "shared" })).snapshot?.snapshotId ?? "";
  const ids = [`${snapshotId}#pvc-view1`, `${snapshotId}#pvc-view2`];
  for (const name of ["pvc-view1", "pvc-view1", "pvc-view2"]) {
    const { volume } = await csi.createVolume(
      request(name, { ...from(snapshotId), volumeCapabilities: [READER], parameters: { stage: "/" } }),
    );
    expect(volume).toMatchObject({
      volumeId: `${snapshotId}#${name}`,
      volumeContext: { stage: "/" },
      contentSource: { snapshot: { snapshotId } },
    });
  }
  expect(await namespacesLike("pvc-view")).toEqual([]);
  expect((await csi.validateVolumeCapabilities({ volumeId: ids[0], volumeCapabilities: [WRITER] })).message).toContain("read-only");
  await expect(asAdmin(node, "snapshot", "delete", "csi.shared", "--namespace", "pvc-source")).rejects.toThrow(/held/);
  for (const volumeId of ids) {
    await expect(csi.deleteSnapshot({ snapshotId })).rejects.toMatchObject(failure(Code.failedPrecondition, "held by csi:pvc-view"));
    await csi.deleteVolume({ volumeId });
    await csi.deleteVolume({ volumeId });
  }
  const mount = await TestMount.mount(node, { namespace: "pvc-source", args: ["-o", "snapshot=csi.shared"] });
  await expect(csi.deleteSnapshot({ snapshotId })).rejects.toMatchObject(failure(Code.failedPrecondition, "is mounted"));
  await mount.unmount();
  expect((await csi.listSnapshots({ snapshotId })).entries).toHaveLength(1);
  await csi.deleteSnapshot({ snapshotId });
  expect((await csi.listSnapshots({ snapshotId })).entries).toEqual([]);
});

test("[VOLUME-4] a writable volume of a snapshot exists only once its copy is complete, also after a kill", async () => {
  const proxy = await StallingProxy.start(node.addr);
  const doomed = await TestController.start(node, { dataAddr: proxy.addr });
  const wanted = request("pvc-copy", from("datasets@v1"));
  proxy.stallAfter((DATASET_MIB / 2) * MIB);
  const interrupted = doomed.csi.createVolume(wanted).then(
    () => "created",
    () => "failed",
  );
  await until(() => proxy.isStalled);
  await doomed.stop("SIGKILL");
  expect(await interrupted).toBe("failed");
  expect(await namespacesLike("pvc-copy")).toEqual([expect.stringMatching(/^pvc-copy\.csi-/)]);
  await expect(csi.validateVolumeCapabilities({ volumeId: "pvc-copy", volumeCapabilities: [WRITER] })).rejects.toMatchObject(
    failure(Code.notFound),
  );

  expect((await csi.createVolume(wanted)).volume?.volumeId).toBe("pvc-copy");
  expect(await namespacesLike("pvc-copy")).toEqual(["pvc-copy"]);
  await expectDataset("pvc-copy");
  await write("pvc-copy", "labels", "changed by a pod");
  await csi.createVolume(wanted);
  expect(await asAdmin(node, "cat", "kiseki://pvc-copy/labels")).toBe("changed by a pod");
});

test("[VOLUME-4] a controller that was cut off during a copy cannot change the volume that another has completed", async () => {
  const proxy = await StallingProxy.start(node.addr);
  const stale = await TestController.start(node, { dataAddr: proxy.addr });
  const wanted = request("pvc-fenced", from("datasets@v1"));
  proxy.stallAfter(4 * MIB);
  const late = stale.csi.createVolume(wanted).catch(() => null);
  await until(() => proxy.isStalled);
  await csi.createVolume(wanted);
  await expectDataset("pvc-fenced");
  const only = tempDirectory("only-");
  writeFileSync(join(only, "result"), "of a pod");
  await asAdmin(node, "sync", "--delete", "--force", only, "kiseki://pvc-fenced/");
  proxy.resume();
  await late;
  expect(await asAdmin(node, "ls", "kiseki://pvc-fenced/")).toBe("result\n");
  const grants = await adminJson(node, "tenant", "grants", "t");
  expect(grants.filter(({ label }) => label === "csi-copy:pvc-fenced").map(({ revoked }) => revoked)).toEqual([true, true]);
});

test("a copy outlasts its caller, and a snapshot that does not fit leaves nothing behind", async () => {
  const proxy = await StallingProxy.start(node.addr);
  const slow = await TestController.start(node, { dataAddr: proxy.addr });
  const caller = new AbortController();
  proxy.stallAfter(MIB);
  const first = slow.csi.createVolume(request("pvc-slow", from("datasets@v1")), caller.signal).catch(() => null);
  await until(() => proxy.isStalled);
  caller.abort();
  await first;
  proxy.resume();
  await until(() => slow.log().includes("created a volume"));

  const small = request("pvc-small", { ...from("datasets@v1"), capacityRange: { requiredBytes: BigInt(4 * MIB) } });
  await expect(csi.createVolume(small)).rejects.toMatchObject(failure(Code.outOfRange, "does not fit"));
  expect(await namespacesLike("pvc-small")).toEqual([]);
});

test("without a storage node, the controller is ready and reports the cause; its metrics count the calls", async () => {
  await node.stop();
  await expect(csi.createVolume(request("pvc-later"))).rejects.toMatchObject(failure(Code.unavailable, "is the storage node running"));
  await expect(csi.deleteVolume({ volumeId: "pvc-one" })).rejects.toMatchObject(failure(Code.unavailable));
  for (const path of ["/healthz", "/readyz"] as const) expect((await controller.monitor(path)).status).toBe(200);
  await node.restart();
  await csi.createVolume(request("pvc-later"));
  const metrics = await (await controller.monitor("/metrics")).text();
  expect(metrics).toContain('kiseki_csi_controller_operations_errors_total{operation="CreateVolume",error="unavailable"} 1');
  expect(Number(/^\w+_issuer_expiry_timestamp_seconds (\d+)$/m.exec(metrics)?.[1])).toBeGreaterThan(Date.now() / 1_000);
});

test("wrong options and credentials end the controller with one line", async () => {
  const issuer = ["--credentials", await issuerFileOf(node)];
  const socket = ["--socket", join(tempDirectory("socket-"), "csi.sock")];
  const cases: [string[], number, string][] = [
    [issuer, 2, "give --provision, --socket or --listen"],
    [[...issuer, "--provision"], 2, "run this in a pod"],
    [[...issuer, "--listen", "127.0.0.1:1"], 2, "together"],
    [[...issuer, ...socket, "--keep-deleted", "7"], 2, "with a unit"],
    [["--credentials", await node.credentials("t"), ...socket], 1, "kiseki tenant issuer"],
  ];
  for (const [args, status, text] of cases) {
    const result = await run(KISEKI, ["csi", "controller", "--data-addr", node.addr, ...args], { env: { KUBERNETES_SERVICE_HOST: "" } });
    expect(result).toMatchObject({
      status,
      stderr: expect.stringMatching(failureText(`.*${text}.*`, { hasUsage: /^give|together/.test(text) })),
    });
  }
});
