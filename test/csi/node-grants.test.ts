/** The node plugin with the real controller: grants and events. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { AccessMode } from "#csi/grpc/csi_pb.ts";
import { Code } from "#csi/grpc/status.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, runOk, TestNode } from "../support/harness.ts";
import { mountProcesses } from "../support/mount/mount-processes.ts";
import { issueGrantFile, revokeAt } from "../support/node/grants.ts";
import { Locker } from "../support/posix/locker.ts";
import { ApiServer, type Json } from "./support/api-server.ts";
import { adminJson, TestController } from "./support/controller.ts";
import { status, TestMachine, type TestVolume, type VolumeOptions } from "./support/plugin.ts";

let node: TestNode;
let api: ApiServer;
let controller: TestController;
let machine: TestMachine;

beforeAll(async () => {
  [node, api] = await Promise.all([TestNode.start(), ApiServer.start()]);
  controller = await TestController.start(node, { api });
  machine = new TestMachine(node);
  const tokenFile = join(machine.directory, "token");
  writeFileSync(tokenFile, api.pluginToken("m1"));
  machine.args.push("--controller", controller.url, "--controller-ca", controller.caFile, "--token-file", tokenFile);
  await machine.startPlugin();
});
afterAll(cleanUp);
// These tests revoke the grants of running mounts.
beforeEach(declareFault);

/** A volume, its claim and a pod on the machine, all called `name`. */
function usedVolume(name: string, options: VolumeOptions = {}): TestVolume {
  const volumeName = api.createStaticVolume(`ml/${name}`, `default#${name}`);
  api.createPod(`ml/${name}`, "m1", name);
  return machine.volume(`default#${name}`, { name: volumeName, ...options });
}

const validGrants = async (): Promise<Json[]> => (await adminJson(node, "tenant", "grants", "t")).filter(({ revoked }) => !revoked);
const untilEvent = (pod: string, text: string) => until(() => api.eventsOf(pod).some((event) => event.includes(text)), text);
const renewals = (): number => machine.log().split("the credentials were renewed").length - 1;

/** Of the only volume that has one. */
const stateFile = (name: string): string => join(machine.state, machine.stateFiles().find((path) => path.endsWith(name)) ?? "");

/** Changes the record of the volume's grant, as half of its lifetime would. */
function makeRenewalDue(): void {
  const path = stateFile("grant.json");
  const grant = JSON.parse(readFileSync(path, "utf8"));
  expect(grant.expiresMs - grant.renewAtMs).toBeWithin(6 * 3_600_000 - 60_000, 6 * 3_600_000 + 1_000);
  writeFileSync(`${path}.test`, JSON.stringify({ ...grant, renewAtMs: 0 }));
  renameSync(`${path}.test`, path);
}

test("[POD-9] a volume's grant is renewed in place when it is due or revoked, and is revoked at the end", async () => {
  const volume = await usedVolume("writer").stage();
  const path = await volume.publish("writer");
  const grantFile = stateFile("credentials.json");
  await expect(volume.publish("other", { grantFile })).rejects.toMatchObject(status(Code.invalidArgument, "nodeStageSecretRef too"));
  const pids = mountProcesses(volume.stagingPath);
  const writer = new Locker();
  expect(await writer.all(`open f ${path}/log O_RDWR`, "flock f ex", "write f one")).toEqual(["ok", "ok", "3"]);
  makeRenewalDue();
  await until(() => renewals() === 1, "the renewal");
  expect(await writer.all("write f two", "fsync f", "close f")).toEqual(["3", "ok", "ok"]);
  await writer.end();
  await revokeAt(node, "--serial", JSON.parse(readFileSync(stateFile("grant.json"), "utf8")).serial);
  await until(() => renewals() === 2, "a grant in place of the revoked one");
  await runOk("touch", [join(path, "after-revocation")]);
  expect(mountProcesses(volume.stagingPath)).toEqual(pids);
  expect((await validGrants()).length).toBeGreaterThanOrEqual(2);
  await volume.end("writer");
  expect(await validGrants()).toEqual([]);
  expect(machine.stateFiles()).toEqual([]);
  expect(machine.log()).not.toContain("PRIVATE KEY");
});

test("[POD-13] a PersistentVolume with a Secret for staging only gets no other's mount, and gives its own to none", async () => {
  const twin = (name: string, secret?: string): TestVolume => {
    const change = secret === undefined ? {} : { csi: { nodeStageSecretRef: { namespace: "ml", name: secret } } };
    api.createPod(`ml/${name}`, "m1", name);
    return machine.volume("default#twins", { name: api.createStaticVolume(`ml/${name}`, "default#twins", change) });
  };
  const expectRefusal = (volume: TestVolume) => expect(volume.publish("x")).rejects.toMatchObject(status(Code.alreadyExists, "#TEXT"));
  const [plain, second, limited, rival] = [twin("plain"), twin("second"), twin("limited", "a"), twin("rival", "b")];
  await plain.stage();
  await expectRefusal(limited);
  expect(mountAt(await plain.publish("plain"))?.device).toBe(mountAt(await second.publish("second"))?.device);
  await expectRefusal(limited);
  await second.unpublish("second");
  await plain.end("plain");

  const grant = await issueGrantFile(node, await node.credentials("t"));
  await limited.stage({ grantFile: grant.file });
  for (const volume of [plain, rival]) await expectRefusal(volume);
  api.delete("pods", "ml/rival");
  expect(mountAt(await limited.publish("limited"))).not.toBeNull();
  await limited.end("limited");
  await revokeAt(node, "--serial", grant.serial);
});

test("[POD-5] the controller's refusal reaches the kubelet", async () => {
  await expect(machine.volume("default#unused").stage()).rejects.toMatchObject(status(Code.permissionDenied, "no pod on machine m1"));
  expect(machine.stateFiles()).toEqual([]);
});

test("[POD-4] staging outlasts a call that the kubelet gives up, and shows on the pod", async () => {
  const volume = await usedVolume("reader", { mode: AccessMode.MULTI_NODE_READER_ONLY }).stage();
  expect((await validGrants()).map(({ namespaces }) => namespaces[0].readOnly)).toEqual([true]);
  const attributes = { stage: "log" };
  const timeout = new AbortController();
  node.freeze();
  const call = volume.publish("reader", { attributes, signal: timeout.signal }).catch((error) => error);
  await untilEvent("reader", "Staging: staging /log");
  timeout.abort();
  expect(await call).toMatchObject({ code: Code.canceled });
  expect(mountAt(volume.pathFor("reader"))).toBeNull();
  node.resume();
  await untilEvent("reader", "Staged: staged /log: 3 B of 3 B");
  const path = await volume.publish("reader", { attributes });
  expect(await runOk("cat", [join(path, "log")])).toBe("two");
  expect(mountAt(path)?.options).toStartWith("ro,");
  await volume.end("reader");
});

test("[POD-9] a mount that the kubelet has forgotten ends when the controller refuses its renewal", async () => {
  await usedVolume("forgotten").stage();
  api.delete("pods", "ml/forgotten");
  makeRenewalDue();
  await until(() => machine.mounts().length === 0 && !machine.stateFiles().some((name) => name.endsWith("credentials.json")), "its end");
  expect(await validGrants()).toEqual([]);
});

test("[POD-9] a running volume serves old and new pods during an outage of the controller, and can be unmounted", async () => {
  const volume = await usedVolume("lonely").stage();
  await volume.publish("lonely");
  await controller.stop("SIGKILL");
  makeRenewalDue();
  await until(() => /expires at .*, and was not renewed: no response from the controller/.test(machine.log()), "the warning");
  await runOk("touch", [join(await volume.publish("late"), "during-outage")]);
  await expect(usedVolume("new").stage()).rejects.toMatchObject(status(Code.unavailable, "no response from the controller"));
  await volume.end("lonely", "late");
  expect(machine.mounts()).toEqual([]);
});
