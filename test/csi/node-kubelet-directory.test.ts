/** The node plugin in a container that does or does not share its mounts with the kubelet. */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { existsSync, mkdirSync, symlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { Code } from "#csi/grpc/status.ts";
import { cleanUp, FORGET_MOUNTS, TestNode } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { status, TestMachine } from "./support/plugin.ts";

let node: TestNode;
let machine: TestMachine;
let grantFile: string;

beforeAll(async () => {
  node = await TestNode.start();
  grantFile = (await issueGrantFile(node, await node.credentials("t"))).file;
});
afterEach(() => expect({ mounts: machine.mounts(), files: machine.stateFiles() }).toEqual({ mounts: [], files: [] }));
afterAll(cleanUp);

const container = (script: string): string[] => ["unshare", "--mount", "bash", "-c", `${FORGET_MOUNTS}; ${script}; exec "$@"`, "bash"];

test.each([
  ["has no such directory", (kubelet: string) => `for name in pods plugins/kubernetes.io; do mount -t tmpfs none ${kubelet}/$name; done`],
  ["does not propagate its mounts", () => ":"],
  ["propagates them, but not to the kubelet", () => "mount --make-rshared /"],
])("[POD-12] a plugin whose container %s refuses, and names the chart's value", async (_, script) => {
  machine = new TestMachine(node);
  for (const name of ["pods", "plugins/kubernetes.io"]) mkdirSync(join(machine.kubelet, name), { recursive: true });
  await machine.startPlugin(container(script(machine.kubelet)));
  const refusal = status(Code.failedPrecondition, `plugin.kubeletDir (--kubelet-dir) to ${machine.kubelet},`);
  await expect(machine.volume("default", { grantFile }).stage()).rejects.toMatchObject(refusal);
  await expect(machine.inlineVolume({ grantFile }).publish("a")).rejects.toMatchObject(refusal);
});

test("[POD-12] a kubelet's directory may be behind symbolic links, but the plugin creates no parent of a pod's", async () => {
  machine = new TestMachine(node);
  const link = join(machine.directory, "absolute");
  symlinkSync("kubelet", join(machine.directory, "relative"));
  symlinkSync(join(machine.directory, "relative"), link);
  machine.args.push("--kubelet-dir", link);
  await machine.startPlugin();
  const volume = machine.volume("default", { grantFile, kubelet: link });
  await volume.stage();
  expect(mountAt((await volume.publish("a")).replace(link, machine.kubelet))?.type).toBe("fuse.kiseki");
  await expect(volume.publish("b", { hasParent: false })).rejects.toMatchObject(status(Code.failedPrecondition, "parent directory"));
  expect(existsSync(dirname(volume.pathFor("b")))).toBe(false);
  await volume.end("a", "b");
});
