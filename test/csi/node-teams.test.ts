/** The node plugin on a machine that teams share: whose mount a pod gets, and how much it may take. */
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "bun:test";
import { ControlClient } from "#client/control/client.ts";
import { runtimeEntries } from "#common/process/lifecycle/runtime-file.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { MIB } from "#common/protocol/limits.ts";
import { Code } from "#csi/grpc/status.ts";
import { allowWarnings, cleanUp, TestMount, TestNode } from "../support/harness.ts";
import { mountProcesses } from "../support/mount/mount-processes.ts";
import { issueGrantFile, revokeAt } from "../support/node/grants.ts";
import { ROOT, runAs, runOkAs } from "../support/posix/users.ts";
import { status, TestMachine } from "./support/plugin.ts";

let node: TestNode;
let machine: TestMachine;
let grantFile: string;
let readOnlyFile: string;
let revokedFile: string;

const sh = (directory: string, script: string): Promise<string> => runOkAs(ROOT, directory, script);
const grant = async (...options: string[]) => await issueGrantFile(node, await node.credentials("t"), ...options);
const deviceOf = (path: string): string | undefined => mountAt(path)?.device;

beforeAll(async () => {
  node = await TestNode.start();
  await sh((await TestMount.mount(node)).path, "mkdir team && echo b > team/file && head -c 20M /dev/urandom > set && sync .");
  const [writable, readOnly, revoked] = [await grant(), await grant("--namespace", "default:ro"), await grant("--expires", "1d")];
  [grantFile, readOnlyFile, revokedFile] = [writable.file, readOnly.file, revoked.file];
  await revokeAt(node, "--serial", revoked.serial);
  machine = new TestMachine(node, "--cache-max", "64M", "--max-volumes", "3", "--max-inline-volumes", "2", "--memory-cache-max", "300M");
  await machine.startPlugin();
});
afterEach(() => expect({ mounts: machine.mounts(), files: machine.stateFiles() }).toEqual({ mounts: [], files: [] }));
afterAll(cleanUp);
// These tests revoke the grants of running mounts.
beforeEach(() => allowWarnings("the certificate was revoked", "the storage node refuses the grant"));

test("[POD-10] a second PersistentVolume with the same handle has only its own grant, directory and options", async () => {
  const first = await machine.volume("default", { grantFile, name: "a" }).stage();
  const path = await first.publish("a");
  const second = machine.volume("default", { name: "b" });
  // A kubelet that has restarted stages with the Secret of either.
  await second.stage({ grantFile: revokedFile });
  for (const volume of [first, second])
    await expect(volume.publish("b", { grantFile: revokedFile })).rejects.toMatchObject(status(Code.permissionDenied, "revoked"));
  await expect(second.publish("b")).rejects.toMatchObject(status(Code.alreadyExists, "Secret of another PersistentVolume"));

  const own = { grantFile: readOnlyFile, attributes: { subdir: "team" }, mountOptions: ["noexec"] };
  const [other] = await Promise.all([second.publish("b", own), second.publish("b", own)]);
  expect(await runAs(ROOT, other, "cat file; touch new")).toMatchObject({ stdout: "b\n", stderr: expect.stringContaining("Read-only") });
  expect(mountAt(other)?.options).toContain("noexec");
  expect((await second.stats("b")).volumeCondition?.abnormal).toBe(false);
  expect(deviceOf(await first.publish("c", { mountOptions: ["allow_other", "_netdev"] }))).toBe(deviceOf(path));
  expect(mountAt(await first.publish("d", { mountOptions: ["ro"] }))?.options).toStartWith("ro,");
  await sh(path, "touch by-a && sync .");
  await second.unpublish("b");
  await first.end("a", "c", "d");
});

test("[POD-10] a new pod does not inherit a grant that its Secret no longer has", async () => {
  const volume = await machine.volume("default", { grantFile }).stage();
  const path = await volume.publish("old");
  await volume.publish("old", { grantFile: revokedFile });
  await expect(volume.publish("new", { grantFile: revokedFile })).rejects.toMatchObject({ code: Code.permissionDenied });
  await sh(path, "touch by-old");
  await volume.end("old");
});

test("[POD-13] a Secret for staging only serves the pods of its own PersistentVolume, and can be renewed before the first", async () => {
  const volume = machine.volume("default", { name: "a" });
  await volume.stage({ grantFile, mountOptions: ["allow_other", "_netdev"] });
  const pids = mountProcesses(volume.stagingPath);
  await volume.stage({ grantFile: (await grant("--expires", "2d")).file });
  expect(mountProcesses(volume.stagingPath)).toEqual(pids);
  expect(deviceOf(await volume.publish("a"))).toBe(deviceOf(await volume.publish("b")));
  const refusal = status(Code.alreadyExists, "appending #TEXT");
  await expect(machine.volume("default", { name: "b" }).publish("c")).rejects.toMatchObject(refusal);
  await expect(volume.publish("c", { namespace: "other" })).rejects.toMatchObject(refusal);
  await volume.end("a", "b");
});

test("[POD-13] a pod that may write gets no mount that was staged read-only", async () => {
  const volume = await machine.volume("default", { grantFile }).stage({ mountOptions: ["ro"] });
  const withoutSecret = machine.volume("default");
  await withoutSecret.publish("reader", { readOnly: true });
  // As a kubelet that restarts after the PersistentVolume has become writable.
  await volume.stage();
  await expect(withoutSecret.publish("a")).rejects.toMatchObject(status(Code.alreadyExists, "read-only; end its other pods"));
  await sh(await volume.publish("a"), "touch writable");
  await volume.end("reader", "a");
});

test("[POD-11] the number of a machine's mounts, and of a namespace's inline volumes, is limited also for concurrent calls", async () => {
  expect((await machine.csi.nodeGetInfo()).maxVolumesPerNode).toBe(3n);
  const options = "cache_l1_max=300M,cache_l2_max=1T";
  const inline = Array.from({ length: 4 }, () => machine.inlineVolume({ grantFile, attributes: { options } }));
  const outcomes = await Promise.allSettled(inline.map((volume) => volume.publish("greedy")));
  const refusal = status(Code.resourceExhausted, "plugin.maxInlineVolumes");
  expect(outcomes.flatMap((outcome) => (outcome.status === "rejected" ? outcome.reason : []))).toMatchObject([refusal, refusal]);
  const sockets = runtimeEntries().flatMap(({ mountpoint, control }) => (mountpoint.startsWith(machine.kubelet) ? (control ?? []) : []));
  const stats = await Promise.all(sockets.map((socket) => new ControlClient(socket).stats()));
  expect(stats.map(({ l2 }) => l2?.maxBytes)).toEqual([32 * MIB, 32 * MIB]);
  expect(stats.map(({ l1 }) => Math.round(l1.maxBytes / MIB)).sort()).toEqual([256, 300]);

  const [other, late] = [machine.inlineVolume({ grantFile }), machine.volume("default", { grantFile })];
  await other.publish("modest", { namespace: "other" });
  await other.publish("modest", { namespace: "other" });
  await expect(late.stage()).rejects.toMatchObject(status(Code.resourceExhausted, "plugin.maxVolumes"));
  await Promise.all(inline.map((volume) => volume.end("greedy")));
  await late.stage();
  await Promise.all([late.end(), other.end("modest")]);
});

test("[POD-11] a namespace's inline volumes pin at most half of the disk cache", async () => {
  const [first, second] = [0, 1].map(() => machine.inlineVolume({ grantFile, attributes: { stage: "set" } }));
  await first.publish("a");
  const refusal = status(Code.resourceExhausted, "plugin.inlineCacheMax");
  await expect(second.publish("a")).rejects.toMatchObject(refusal);
  await expect(second.publish("a", { attributes: { options: "cache_mode=pinned" } })).rejects.toMatchObject(refusal);
  await second.publish("b", { namespace: "other" });
  await Promise.all([first.end("a"), second.end("b")]);
});

test("[POD-11] --no-inline-volumes refuses new ones, and leaves those of running pods", async () => {
  const running = machine.inlineVolume({ grantFile });
  await running.publish("a");
  machine.args.push("--no-inline-volumes");
  await machine.startPlugin();
  await expect(machine.inlineVolume({ grantFile }).publish("b")).rejects.toMatchObject(
    status(Code.failedPrecondition, "plugin.inlineVolumes"),
  );
  await sh(await running.publish("a"), "touch still");
  await running.end("a");
});
