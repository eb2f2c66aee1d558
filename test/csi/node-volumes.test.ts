/** The node plugin with volumes that have their own grants, so without a controller. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { AccessMode, NodeCall, UsageUnit } from "#csi/grpc/csi_pb.ts";
import { Code } from "#csi/grpc/status.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, isMounted, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { killClient, mountProcesses, untilDead } from "../support/mount/mount-processes.ts";
import { poolsIn } from "../support/mount/staging.ts";
import { issueGrantFile, revokeAt } from "../support/node/grants.ts";
import { Locker } from "../support/posix/locker.ts";
import { ALICE, BOB, CAROL, PROJECT_GID, ROOT, runAs, runOkAs } from "../support/posix/users.ts";
import { status, TestMachine } from "./support/plugin.ts";

let node: TestNode;
/** Another client of the namespace, such as a Slurm job. */
let job: TestMount;
let machine: TestMachine;
let plugin: Bun.Subprocess;
let grantFile: string;
let metricsPort: number;

const sh = (directory: string, script: string): Promise<string> => runOkAs(ROOT, directory, script);
const grant = async (...options: string[]) => await issueGrantFile(node, await node.credentials("t"), ...options);

beforeAll(async () => {
  node = await TestNode.start();
  job = await TestMount.mount(node);
  await sh(
    job.path,
    "mkdir -p team new a,b/train && chgrp 3000 team && echo cat > a,b/train/labels && ln -s / out && ln -s a,b link && sync .",
  );
  grantFile = (await grant()).file;
  await runOk(KISEKI, ["snapshot", "create", job.path, "v1"]);
  metricsPort = await freePort();
  machine = new TestMachine(node, "--cache-max", "24M", "-o", "noexec", "--metrics", `127.0.0.1:${metricsPort}`);
  plugin = await machine.startPlugin();
});
afterAll(cleanUp);

function expectNothingLeft(): void {
  expect({ mounts: machine.mounts(), files: machine.stateFiles(), pools: poolsIn(machine.cache) }).toEqual({
    mounts: [],
    files: [],
    pools: [],
  });
}

test("the plugin names its machine, and applies fsGroup itself", async () => {
  expect((await machine.csi.nodeGetInfo()).nodeId).toBe("m1");
  const calls = (await machine.csi.nodeGetCapabilities()).capabilities.map(({ rpc }) => rpc?.type);
  expect(calls).toEqual([NodeCall.STAGE_UNSTAGE_VOLUME, NodeCall.GET_VOLUME_STATS, NodeCall.VOLUME_CONDITION, NodeCall.VOLUME_MOUNT_GROUP]);
});

test("[POD-1, POD-2] pods share one mount with other clients, however often and concurrently the kubelet calls", async () => {
  const limit = ["tenant", "limit", "t", "--namespace", "default", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")];
  await runOk(KISEKI, [...limit, "--bytes", "1G", "--inodes", "1000"]);
  const volume = machine.volume("default", { grantFile, mountOptions: ["exec", "noatime"] });
  await Promise.all([volume.stage(), volume.stage(), volume.stage()]);
  const [writer, , reader] = await Promise.all([volume.publish("a"), volume.publish("a"), volume.publish("b", { readOnly: true })]);
  await volume.publish("a");
  expect(machine.mounts().sort()).toEqual([volume.stagingPath, writer, reader].sort());
  expect(mountProcesses(volume.stagingPath)).toHaveLength(1);
  expect([writer, reader].map((path) => mountAt(path)?.options)).toEqual(["rw", "ro"].map((mode) => `${mode},nosuid,nodev,noexec,noatime`));
  await sh(writer, "echo pod > from-pod");
  expect(await sh(job.path, "cat from-pod; echo job > from-job")).toBe("pod\n");
  expect(await sh(reader, "cat from-job")).toBe("job\n");
  expect((await runAs(ROOT, reader, "touch new-file")).stderr).toContain("Read-only file system");

  // The mount caches the response to statfs(2) for a second, and any process of the machine may have asked before the last change.
  await until(async () => Number(await sh(writer, "df --output=iused . | tail -1")) >= 10, "df to count the new files");
  expect(await sh(writer, "df --output=size,itotal,iused -B1 . | tail -1")).toMatch(/^1073741824 +1000 +10\n$/);
  expect(await volume.stats("a")).toMatchObject({
    usage: [
      { unit: UsageUnit.BYTES, total: 2n ** 30n },
      { unit: UsageUnit.INODES, total: 1_000n, used: 10n },
    ],
    volumeCondition: { abnormal: false },
  });
  await expect(volume.stats("absent")).rejects.toMatchObject({ code: Code.notFound });
  const metrics = await scrape(metricsPort);
  expect(sampleOf(metrics, 'kiseki_csi_volume_healthy{volume="default"}')).toBe(1);
  expect(sampleOf(metrics, 'kiseki_csi_call_errors_total{operation="NodeGetVolumeStats",error="notFound"}')).toBe(1);

  await expect(volume.publish("a", { readOnly: true })).rejects.toMatchObject(status(Code.alreadyExists, "writable"));
  await expect(volume.publish("c", { attributes: { subdir: "team" } })).rejects.toMatchObject(
    status(Code.alreadyExists, "appending #TEXT"),
  );
  await expect(volume.stage({ mode: AccessMode.MULTI_NODE_READER_ONLY })).rejects.toMatchObject({ code: Code.alreadyExists });
  await expect(volume.unstage()).rejects.toMatchObject(status(Code.failedPrecondition, "still published"));

  const [pid] = mountProcesses(volume.stagingPath);
  await Promise.all([volume.unpublish("a"), volume.unpublish("a"), volume.unpublish("b"), volume.unpublish("never")]);
  expect(existsSync(writer)).toBe(false);
  await Promise.all([volume.unstage(), volume.unstage()]);
  expectNothingLeft();
  await until(() => new RegExp(`"pid":${pid},.*the disk cache is wiped`).test(machine.log()), "the mount's log on the plugin's output");
  await expect(volume.publish("a")).rejects.toMatchObject(status(Code.failedPrecondition, "not staged"));
});

test("[POD-3] fsGroup changes only the volume's root, and not that of another group", async () => {
  const volume = await machine.volume("default#new", { grantFile, attributes: { subdir: "new" } }).stage();
  await sh(volume.stagingPath, "touch old");
  const path = await volume.publish("a", { fsGroup: PROJECT_GID });
  await runOkAs(ALICE, path, "mkdir -m 775 alice");
  await runOkAs(BOB, path, "touch alice/bob");
  expect((await runAs(CAROL, path, "touch carol")).stderr).toContain("Permission denied");
  expect(await sh(path, "stat -c '%n %g %a' . old alice/bob")).toBe(". 2000 2775\nold 0 644\nalice/bob 2000 644\n");

  await volume.publish("b", { fsGroup: 4_000 });
  expect(machine.log()).toContain("keeps its group 2000; add 2000 to the pod's supplementalGroups");
  await volume.publish("c", { fsGroup: 4_000, attributes: { subdir: "new", fsGroup: "always" }, readOnly: true });
  expect(await sh(path, "stat -c %g .")).toBe("2000\n");
  await volume.publish("d", { fsGroup: 4_000, attributes: { subdir: "new", fsGroup: "always" } });
  expect(await sh(path, "stat -c %g .")).toBe("4000\n");
  await volume.end("a", "b", "c", "d");
});

test("[POD-4] an inline volume shows a directory of a snapshot, staged before the pod starts, and ends with its pod", async () => {
  const volume = machine.inlineVolume({ grantFile, attributes: { volume: "default@v1", subdir: "a,b", stage: "train" } });
  const path = await volume.publish("a", { fsGroup: PROJECT_GID });
  expect(await runOk(KISEKI, ["stage", "--status", "--cache-dir", machine.cache])).toMatch(/complete +\/a,b\/train: 1 file/);
  expect(await runOkAs(CAROL, path, "cat train/labels")).toBe("cat\n");
  expect(mountAt(path)?.options).toStartWith("ro,");
  await volume.publish("a");
  expect(machine.log().match(/"reason":"Staged"/g)).toHaveLength(1);
  await runOk(KISEKI, ["stage", "--release-all", "--cache-dir", machine.cache]);
  await volume.publish("a");
  await until(() => machine.log().match(/"reason":"Staged"/g)?.length === 2, "the dataset of the running pod");
  await volume.end("a", "a");
  expectNothingLeft();
});

test("[POD-5] a volume cannot name what is not its own, and a refusal leaves nothing behind", async () => {
  const refusals: [object, number, string | RegExp][] = [
    [{ grantFile: undefined, attributes: { volume: "default" } }, Code.invalidArgument, "needs its own grant"],
    [{ grantFile: await node.credentials("t") }, Code.invalidArgument, "open the whole tenant"],
    [{ grantFile: import.meta.path }, Code.invalidArgument, "credentials.json of the volume's Secret: not a credentials file"],
    [{ attributes: { volume: "other" } }, Code.permissionDenied, "namespace other: not in this grant"],
    [{ attributes: { subdir: "../.." } }, Code.invalidArgument, 'without ".."'],
    [{ attributes: { subdir: "out/etc" } }, Code.internal, "/out is a symbolic link"],
    [{ attributes: { stage: "absent" } }, Code.notFound, /^attribute stage: .*absent/],
    [{ attributes: { options: `log_file=${machine.directory}/planted` } }, Code.invalidArgument, '"log_file": not allowed'],
    [{ attributes: { options: "cache_l1_max=2G" } }, Code.invalidArgument, "allows at most 1G"],
    [{ attributes: { data_addr: node.addr } }, Code.invalidArgument, '"data_addr": unknown'],
    [{ mountOptions: ["suid"] }, Code.invalidArgument, '"suid": not allowed'],
    [{ fsGroup: "-1" }, Code.invalidArgument, "fsGroup: expected a number"],
  ];
  for (const [options, code, message] of refusals)
    await expect(machine.inlineVolume({ grantFile }).publish("a", options)).rejects.toMatchObject(status(code, message));
  await expect(machine.volume("all", { grantFile }).stage()).rejects.toMatchObject(status(Code.invalidArgument, "expected NAMESPACE"));
  await expect(machine.volume("default").stage()).rejects.toMatchObject(status(Code.failedPrecondition, "without --controller"));
  const block = { volumeId: "default", stagingTargetPath: machine.kubelet, volumeCapability: { block: {} } };
  await expect(machine.csi.nodeStageVolume(block)).rejects.toMatchObject(status(Code.invalidArgument, "volumeMode: Filesystem"));
  for (const call of ["nodeStageVolume", "nodeUnstageVolume", "nodePublishVolume", "nodeUnpublishVolume", "nodeGetVolumeStats"] as const)
    for (const request of [{}, { volumeId: "default" }])
      await expect(machine.csi[call](request)).rejects.toMatchObject({ code: Code.invalidArgument });
  expectNothingLeft();
});

test("[POD-6] unpublishing fails while data cannot be flushed, and stores it once the Secret has a new grant", async () => {
  const first = await grant();
  const volume = machine.inlineVolume({ grantFile: first.file });
  const path = await volume.publish("a");
  const writer = new Locker();
  await writer.do(`open f ${path}/checkpoint O_RDWR`);
  await writer.all("write f epoch-6", "fsync f");
  // The node is away from before the write until after the revocation, so no timer of the mount can flush in between.
  node.freeze();
  expect(await writer.do("write f epoch-7")).toBe("7");
  await node.kill();
  expect((await revokeAt(node, "--serial", first.serial)).status).toBe(0);
  await node.restart();
  await until(async () => /revoked/.test((await volume.stats("a")).volumeCondition?.message ?? ""), "the volume's condition");
  await expect(volume.unpublish("a")).rejects.toMatchObject({ message: expect.stringContaining("keeps unflushed data in memory") });
  expect(isMounted(path)).toBe(true);
  expect(machine.log()).toContain('"reason":"FlushFailed"');

  await volume.publish("a", { grantFile });
  await until(async () => (await volume.stats("a")).volumeCondition?.abnormal === false, "the new grant");
  await writer.kill();
  await volume.unpublish("a");
  expect(await sh(job.path, "cat checkpoint")).toBe("epoch-7");
  expectNothingLeft();
  const { key, grantKey } = JSON.parse(readFileSync(grantFile, "utf8"));
  for (const secret of [key.split("\n")[1], grantKey]) expect(machine.log()).not.toContain(secret);
});

test("[POD-7] a pod never gets a dead mount or the directory below it", async () => {
  const volume = await machine.volume("default#dying", { grantFile }).stage();
  const [first, second] = [await volume.publish("a"), await volume.publish("b")];
  await untilDead(killClient(volume.stagingPath));
  expect(await volume.stats("a")).toMatchObject({ usage: [], volumeCondition: { abnormal: true } });
  expect(await sh(await volume.publish("c"), "cat from-pod")).toBe("pod\n");
  await volume.publish("a");
  expect(await sh(first, "cat from-pod")).toBe("pod\n");
  await expect(volume.unpublish("b")).rejects.toMatchObject(status(Code.internal, "its process had ended; unflushed data is lost"));
  expect(isMounted(second)).toBe(false);
  for (const pod of ["a", "b", "c"]) await volume.unpublish(pod);

  await runOk(KISEKI, ["umount", volume.stagingPath]);
  await sh(await volume.publish("d"), "touch stored");
  await volume.end("d");
  expect(readdirSync(volume.stagingPath)).toEqual([]);
  await sh(job.path, "test -e stored");
  await until(() => poolsIn(machine.cache).length === 0, "the wipe of the dead mount's cache");
});

test("[POD-1, POD-8] all volumes share one cache limit; a new plugin knows them, and wipes what a reboot has left", async () => {
  await sh(job.path, "for name in one two; do head -c 14M /dev/urandom > $name; done; sync .");
  const [one, two] = ["one", "two"].map((stage) => machine.volume(`default#${stage}`, { grantFile, attributes: { stage } }));
  await one.stage();
  await expect(two.stage()).rejects.toMatchObject(status(Code.resourceExhausted, "--cache-max"));
  expect(machine.mounts()).toEqual([one.stagingPath]);

  plugin.kill("SIGKILL");
  await plugin.exited;
  plugin = await machine.startPlugin();
  await one.stage();
  await one.publish("a");
  await one.end("a");
  await two.stage();

  await machine.reboot();
  expect(poolsIn(machine.cache)).toHaveLength(1);
  plugin = await machine.startPlugin();
  await until(() => poolsIn(machine.cache).length === 0, "the wipe");
  await two.end("a");
});

test("the plugin refuses a state directory on a disk, and options that cannot serve every volume", async () => {
  const refusals = [
    [["--state-dir", import.meta.dir], "not on tmpfs"],
    [["-o", "namespace=default"], "-o namespace: cannot apply to every volume"],
    [["--cache-max", "much"], "--cache-max: expected a size"],
    [["--controller", "https://127.0.0.1:1"], "together"],
    [["--controller", "http://127.0.0.1:1", "--controller-ca", "a", "--token-file", "b"], "expected https://"],
  ] as const;
  for (const [args, message] of refusals)
    expect(await run(KISEKI, ["csi", "node", ...machine.args, ...args])).toMatchObject({
      status: 2,
      stderr: expect.stringContaining(message),
    });
});
