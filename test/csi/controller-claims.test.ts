/** Built-in provisioning: from a claim in the API to a namespace on the node, and back. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, TestNode, tempDirectory } from "../support/harness.ts";
import { ApiServer, type Json } from "./support/api-server.ts";
import { adminJson, asAdmin, TestController } from "./support/controller.ts";
import { StallingProxy } from "./support/stalling-proxy.ts";

const MIB = 2 ** 20;
const CLAIMS = "persistentvolumeclaims";
const VOLUMES = "persistentvolumes";
const READ_ONLY = { accessModes: ["ReadOnlyMany"] };

let node: TestNode;
let api: ApiServer;
let proxy: StallingProxy;
let controller: TestController;

const start = (podName: string) => TestController.start(node, { api, args: ["--provision"], dataAddr: proxy.addr, podName });

beforeAll(async () => {
  [node, api] = await Promise.all([TestNode.start(), ApiServer.start()]);
  proxy = await StallingProxy.start(node.addr);
  const createClass = (name: string, more: object) =>
    api.create("storageclasses", { metadata: { name }, provisioner: "kiseki.csi", ...more });
  createClass("kiseki", { mountOptions: ["acl"], parameters: { datasets: "datasets", datasetReaders: "ml, other", stage: "/" } });
  createClass("kept", { reclaimPolicy: "Retain" });
  createClass("wrong", { mountOptions: ["passphrase_command=id"] });
  createClass("misspelt", { parameters: { "csi.storage.k8s.io/fs-type": "kiseki" } });
  const allowedTopologies = [{ matchLabelExpressions: [{ key: "zone", values: ["a", "b"] }] }];
  createClass("zoned", { allowedTopologies, parameters: { "csi.storage.k8s.io/fstype": "kiseki" } });
  const dataset = tempDirectory("dataset-");
  writeFileSync(join(dataset, "samples"), randomBytes(8 * MIB));
  writeFileSync(join(dataset, "labels"), "cat");
  await asAdmin(node, "namespace", "create", "datasets");
  await asAdmin(node, "sync", dataset, "kiseki://datasets/");
  await asAdmin(node, "snapshot", "create", "v1", "--namespace", "datasets");
  controller = await start("first");
});
afterAll(cleanUp);

const naming = (snapshot: string, spec: object = READ_ONLY, more: object = {}) => ({
  metadata: { annotations: { "kiseki.csi/snapshot": snapshot, ...more } },
  spec,
});

/** Waits until the claim is bound and has no finalizer. */
async function volumeOf(key: string): Promise<Json> {
  const isDone = ({ status, metadata }: Json) => status.phase === "Bound" && (metadata.finalizers ?? []).length === 0;
  await until(() => isDone(api.get(CLAIMS, key)), `the binding of ${key}`);
  return api.get(VOLUMES, api.get(CLAIMS, key).spec.volumeName);
}

function provisioned(key: string, change: Json = {}): Promise<Json> {
  api.createClaim(key, change);
  return volumeOf(key);
}

async function event(name: string, reason: string): Promise<string> {
  const find = () => api.eventsOf(name).find((line) => line.startsWith(`${reason}:`));
  await until(() => find() !== undefined, `the event ${reason} of ${name}`);
  return find() as string;
}

async function refusal(namespace: string, change: Json): Promise<string> {
  const name = crypto.randomUUID();
  api.createClaim(`${namespace}/${name}`, change);
  const message = await event(name, "ProvisioningFailed");
  // It needs no cleanup.
  api.delete(CLAIMS, `${namespace}/${name}`);
  expect(api.get(CLAIMS, `${namespace}/${name}`)).toBeUndefined();
  return message;
}

async function namespacesOf({ metadata }: Json): Promise<string[]> {
  const name = metadata.name.startsWith("pvc-") ? metadata.name : `pvc-${metadata.uid}`;
  return (await adminJson(node, "namespace", "list")).map((namespace) => namespace.name).filter((other) => other.startsWith(name));
}

const gone = (resource: string, key: string) => until(() => api.get(resource, key) === undefined, `the deletion of ${key}`);

test("[VOLUME-1] a claim gets a volume, which grows with the claim and is deleted after it", async () => {
  const volume = await provisioned("ml/data", { spec: { resources: { requests: { storage: "1.5G" } } } });
  const { name } = volume.metadata;
  expect(name).toBe(`pvc-${api.get(CLAIMS, "ml/data").metadata.uid}`);
  expect(volume.spec).toMatchObject({ capacity: { storage: "1.5G" }, mountOptions: ["acl"], persistentVolumeReclaimPolicy: "Delete" });
  expect(volume.spec.csi).toEqual({ driver: "kiseki.csi", volumeHandle: name, volumeAttributes: { fsGroup: "always" } });
  const limit = async () => (await adminJson(node, "tenant", "limit", "t", "--namespace", name))[0].bytes;
  expect(await limit()).toBe(1.5e9);
  await event("data", "ProvisioningSucceeded");

  api.patch(CLAIMS, "ml/data", { spec: { resources: { requests: { storage: "2Gi" } } } });
  await event("data", "VolumeResizeSuccessful");
  expect([api.get(CLAIMS, "ml/data").status.capacity, api.get(VOLUMES, name).spec.capacity]).toEqual([
    { storage: "2Gi" },
    { storage: "2Gi" },
  ]);
  expect(await limit()).toBe(2 ** 31);

  // The order of a careless cleanup.
  api.delete(VOLUMES, name);
  api.delete(CLAIMS, "ml/data");
  await gone(VOLUMES, name);
  expect(await namespacesOf(volume)).toEqual([]);
});

test("[VOLUME-2] a retained or static volume keeps its namespace and its quota", async () => {
  const kept = await provisioned("ml/kept", { spec: { storageClassName: "kept" } });
  api.delete(CLAIMS, "ml/kept");
  api.delete(VOLUMES, kept.metadata.name);
  await gone(VOLUMES, kept.metadata.name);
  expect(await namespacesOf(kept)).toHaveLength(1);

  const name = api.createStaticVolume("ml/static", "default", { persistentVolumeReclaimPolicy: "Delete" });
  api.patch(CLAIMS, "ml/static", { spec: { resources: { requests: { storage: "9Ti" } } } });
  expect(await event("static", "VolumeResizeFailed")).toContain("is static");
  api.patch(VOLUMES, name, { metadata: { annotations: { "pv.kubernetes.io/provisioned-by": "kiseki.csi" } } });
  api.delete(CLAIMS, "ml/static");
  expect(await event(name, "VolumeFailedDelete")).toContain("did not create");
  api.delete(VOLUMES, name);
  expect(await asAdmin(node, "namespace", "list")).toContain("default\n");
});

test("[VOLUME-10] a volume that may be written does not start with ReadOnlyMany, which the kubelet would mount read-only", async () => {
  const [ROX, RWO, RWX] = ["ReadOnlyMany", "ReadWriteOnce", "ReadWriteMany"];
  const cases = [
    { given: [ROX], expected: [ROX] },
    { given: [ROX, RWX], expected: [RWX, ROX] },
    { given: [ROX, RWO, RWX], expected: [RWO, RWX, ROX] },
    { given: [RWO, ROX], expected: [RWO, ROX] },
  ];
  // The PersistentVolume must be right from the start.
  api.fails = (method, resource) => method === "PATCH" && resource === VOLUMES;
  for (const { given, expected } of cases)
    expect((await provisioned(`ml/modes-${given.length}-${given[0]}`, { spec: { accessModes: given } })).spec.accessModes).toEqual(
      expected,
    );
  api.fails = () => false;

  const name = api.createStaticVolume("ml/unordered", "default", { accessModes: [ROX, RWX] });
  expect(await event(name, "VolumeReadOnly")).toEndWith("list ReadWriteMany first");
  expect(api.get(VOLUMES, name).spec.accessModes).toEqual([ROX, RWX]);
  // As csi-provisioner creates it.
  api.patch(VOLUMES, name, { metadata: { annotations: { "pv.kubernetes.io/provisioned-by": "kiseki.csi" } } });
  await until(() => api.get(VOLUMES, name).spec.accessModes[0] === RWX, "the new order");
});

test("[VOLUME-10] a class's topology and type reach the volume, and a request that the driver leaves alone gets an event", async () => {
  const { metadata, spec } = await provisioned("ml/zoned", { spec: { storageClassName: "zoned" } });
  const nodeSelectorTerms = [{ matchExpressions: [{ key: "zone", operator: "In", values: ["a", "b"] }] }];
  expect(spec).toMatchObject({ nodeAffinity: { required: { nodeSelectorTerms } }, csi: { fsType: "kiseki" } });
  api.patch(VOLUMES, metadata.name, { metadata: { finalizers: [] } });
  await until(() => api.get(VOLUMES, metadata.name).metadata.finalizers.length === 1, "the finalizer");

  api.patch(CLAIMS, "ml/zoned", { spec: { volumeAttributesClassName: "gold" } });
  expect(await event("zoned", "VolumeModifyFailed")).toContain('"gold"');
  api.createClaim("ml/populated", { spec: { dataSourceRef: { apiGroup: "example.org", kind: "Archive", name: "a" } } });
  expect(await event("populated", "Provisioning")).toContain("populator of Archive.example.org");
  const name = api.createStaticVolume("ml/released", "default", { persistentVolumeReclaimPolicy: "Delete" });
  api.delete(CLAIMS, "ml/released");
  expect(await event(name, "VolumeFailedDelete")).toContain("no static volume");
});

test("a claim that cannot be met gets the cause as an event", async () => {
  const cases: [Json, string][] = [
    [{ spec: { volumeMode: "Block" } }, "no block device"],
    [{ spec: { selector: { matchLabels: {} } } }, "remove the selector"],
    [{ spec: { volumeAttributesClassName: "gold" } }, 'VolumeAttributesClass "gold"'],
    [{ spec: { storageClassName: "misspelt" } }, "fs-type: unknown"],
    [{ spec: { storageClassName: "absent" } }, 'no StorageClass "absent"'],
    [{ spec: { storageClassName: "wrong" } }, "passphrase_command"],
    [{ spec: { resources: { requests: { storage: "1Ei" } } } }, "smaller than 8Pi"],
    [{ spec: { dataSource: { kind: "PersistentVolumeClaim", name: "data" } } }, "cannot be cloned"],
    [{ metadata: { annotations: { "kiseki.csi/snapshots": "datasets@v1" } } }, "unknown; use kiseki.csi/snapshot"],
    [{ metadata: { annotations: { "kiseki.csi/stage": "/" } } }, "only a ReadOnlyMany claim"],
    [naming("datasets"), "expected NAMESPACE@SNAPSHOT"],
    [naming("datasets@v1", READ_ONLY, { "kiseki.csi/stage": "/../x" }), 'without ".."'],
  ];
  await Promise.all(cases.map(async ([change, text]) => expect(await refusal("ml", change)).toContain(text)));
});

test("[VOLUME-3, VOLUME-5] an annotation gives a snapshot only if the class shares it, or it is of a claim in the same namespace", async () => {
  const shared = await provisioned("ml/train", naming("datasets@v1", READ_ONLY, { "kiseki.csi/stage": "/labels" }));
  expect(shared.spec.csi).toMatchObject({ volumeHandle: `datasets@v1#${shared.metadata.name}`, volumeAttributes: { stage: "/labels" } });
  await expect(asAdmin(node, "snapshot", "delete", "v1", "--namespace", "datasets")).rejects.toThrow(/held/);
  expect(await refusal("guests", naming("datasets@v1"))).toContain("does not share datasets with guests");

  const { name } = (await provisioned("ml/private")).metadata;
  await asAdmin(node, "snapshot", "create", "s", "--namespace", name);
  expect((await provisioned("ml/own", naming("pvc/private@s"))).spec.csi.volumeHandle).toStartWith(`${name}@s#`);
  expect(await refusal("other", naming(`${name}@s`))).toContain("does not share");
  expect(await refusal("other", naming("pvc/private@s"))).toContain("no claim private in other");
  expect(await refusal("other", naming("pvc/../../ml/persistentvolumeclaims/private@s"))).toContain("expected");
  api.createClaim("other/pointer", { spec: { volumeName: name } });
  expect(await refusal("other", naming("pvc/pointer@s"))).toContain("no claim pointer in other is bound");
  api.createStaticVolume("other/part", "datasets#part", { csi: { volumeAttributes: { subdir: "/public" } } });
  expect(await refusal("other", naming("pvc/part@v1"))).toContain("only a subdirectory");
  expect(await refusal("ml", naming("pvc/train@v2"))).toContain("only a subdirectory, a snapshot");

  api.delete(CLAIMS, "ml/train");
  await gone(VOLUMES, shared.metadata.name);
  expect(await asAdmin(node, "snapshot", "list", "--namespace", "datasets", "--json")).not.toContain("csi:");
});

test("[VOLUME-5] a VolumeSnapshot gives its content only if that content names it", async () => {
  const status = { boundVolumeSnapshotContentName: "content", readyToUse: true };
  const { metadata } = api.create("volumesnapshots", { metadata: { namespace: "lab", name: "v1" }, status: { readyToUse: false } });
  api.create("volumesnapshots", { metadata: { namespace: "other", name: "v1" }, status });
  const content = { spec: { driver: "kiseki.csi", volumeSnapshotRef: metadata }, status: { snapshotHandle: "datasets@v1" } };
  api.create("volumesnapshotcontents", { metadata: { name: "content" }, ...content });
  const dataSourceRef = { apiGroup: "snapshot.storage.k8s.io", kind: "VolumeSnapshot", name: "v1" };

  api.createClaim("lab/restored", { spec: { dataSourceRef } });
  expect(await event("restored", "ProvisioningFailed")).toContain("not ready yet");
  api.patch("volumesnapshots", "lab/v1", { status });
  expect(await refusal("other", { spec: { dataSourceRef } })).toContain("belongs to another one");
  expect(await refusal("other", { spec: { dataSourceRef: { ...dataSourceRef, namespace: "lab" } } })).toContain(
    "another Kubernetes namespace",
  );
  const { name } = (await volumeOf("lab/restored")).metadata;
  expect(await asAdmin(node, "cat", `kiseki://${name}/labels`)).toBe("cat");
  expect(await event("restored", "Copying")).toEndWith("datasets@v1: 2 files, 8.0 MiB");
  api.createClaim("lab/small", { spec: { dataSourceRef, resources: { requests: { storage: "8Mi" } } } });
  expect(await event("small", "ProvisioningFailed")).toContain("at least 9Mi");
  api.delete(CLAIMS, "lab/small");
  await gone(CLAIMS, "lab/small");

  api.patch("volumesnapshots", "lab/v1", { metadata: { finalizers: ["in-use"] } });
  api.delete("volumesnapshots", "lab/v1");
  expect(await refusal("lab", { spec: { dataSourceRef } })).toContain("is being deleted");
  await provisioned("lab/started", { metadata: { finalizers: ["kiseki.csi/provisioning"] }, spec: { dataSourceRef } });
});

test("[VOLUME-4] after a kill, a copy is completed before its claim is bound, and a deleted claim's copy is removed", async () => {
  proxy.stallAfter(2 * MIB);
  const doomed = api.createClaim("ml/doomed", naming("datasets@v1", {}));
  await until(() => proxy.isStalled);
  api.createClaim("ml/resumed", naming("datasets@v1", {}));
  await event("resumed", "Provisioning");
  await controller.stop("SIGKILL");
  proxy.resume();
  expect(api.get(CLAIMS, "ml/doomed").status.phase).toBe("Pending");
  expect(await namespacesOf(doomed)).toEqual([expect.stringContaining(".csi-")]);
  api.delete(CLAIMS, "ml/doomed");

  controller = await start("first");
  await gone(CLAIMS, "ml/doomed");
  expect(await namespacesOf(doomed)).toEqual([]);
  const { name } = (await volumeOf("ml/resumed")).metadata;
  expect(await asAdmin(node, "cat", `kiseki://${name}/labels`)).toBe("cat");
});

test("a claim that is deleted before its PersistentVolume exists leaves no namespace and no hold", async () => {
  api.fails = (method, resource) => method === "POST" && resource === VOLUMES;
  const claim = api.createClaim("ml/early");
  api.createClaim("ml/early-view", naming("datasets@v1"));
  for (const name of ["early", "early-view"]) expect(await event(name, "ProvisioningFailed")).toContain("etcd is down");
  for (const key of ["ml/early", "ml/early-view"]) api.delete(CLAIMS, key);
  for (const key of ["ml/early", "ml/early-view"]) await gone(CLAIMS, key);
  api.fails = () => false;
  expect(await namespacesOf(claim)).toEqual([]);
  expect(await asAdmin(node, "snapshot", "list", "--namespace", "datasets", "--json")).not.toContain("csi:");
});

test("provisioning goes on with a new token, and finds the claims that a broken watch has missed", async () => {
  api.rotateToken();
  api.breakWatches(() => api.createClaim("ml/missed"));
  expect((await volumeOf("ml/missed")).status.phase).toBe("Bound");
});

test("of two controllers one leads, and the other continues its work after an update", async () => {
  const next = await start("second");
  expect([await controller.isLeader(), await next.isLeader()]).toEqual([true, false]);
  const keys = Array.from({ length: 12 }, (_, i) => `ml/burst-${i}`);
  for (const key of keys) api.createClaim(key);
  await event("burst-0", "Provisioning");
  expect(await controller.stop()).toBe(0);
  const names = (await Promise.all(keys.map(volumeOf))).map(({ metadata }) => metadata.name);
  const namespaces = (await adminJson(node, "namespace", "list")).map(({ name }) => name);
  expect(namespaces).toEqual(expect.arrayContaining(names));
  expect(namespaces.filter((name) => name.includes(".csi-"))).toEqual([]);
  await until(() => next.isLeader());
});
