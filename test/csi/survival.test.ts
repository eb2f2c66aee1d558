/** Mounts survive the node plugin's container. survival.long.test.ts has rarer orders of events. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, TestMount, TestNode } from "../support/harness.ts";
import { Application, type Container, heldBy, Machine } from "./survival-site.ts";

let machine: Machine;
let holder: Container;
let plugin: Container;
let staged: string;
let application: Application;

beforeAll(async () => {
  const node = await TestNode.start();
  machine = await Machine.start(node);
  holder = await machine.holder();
  plugin = await machine.plugin();
  staged = await machine.stage("v");
  application = await Application.start(machine.outside(staged), "f", await TestMount.mount(node));
});
afterAll(cleanUp);
beforeEach(declareFault);

test("the plugin registers itself, and the holder has the mount", async () => {
  const endpoint = join(machine.kubelet, "plugins/kiseki.csi/csi.sock");
  expect(await machine.registration.getInfo()).toMatchObject({ type: "CSIPlugin", name: "kiseki.csi", endpoint });
  await until(() => heldBy(holder) === 2);
});

test("[HOLDER-4] a rolling update moves the mount and its log to the new container", async () => {
  const old = plugin;
  plugin = await machine.pluginOfOtherImage();
  expect(await old.stop()).toBe(0);
  await application.expectIntact();
  const record =
    plugin
      .output()
      .split("\n")
      .find((line) => line.includes("taken over from another process")) ?? "";
  expect(JSON.parse(record)).toMatchObject({ mountpoint: staged });
  expect(plugin.output()).not.toContain("resuming");
  expect((await machine.csi.nodeGetInfo()).nodeId).toBe("m");
});

test("[HOLDER-1, HOLDER-2] a killed container's mount is resumed, also after an update of the holder and without its binary", async () => {
  await plugin.kill();
  const old = holder;
  holder = await machine.holder();
  expect(await old.stop()).toBe(0);
  const waiting = application.expectIntact();
  plugin = await machine.plugin();
  await waiting;
  await plugin.untilLogged("this process recovers the mount");
  await plugin.untilLogged("taken over from another process");
  await application.expectIntact();
});

test("[HOLDER-4] a deleted pod serves until its successor has the mount", async () => {
  const old = plugin;
  const stopped = old.stop();
  await old.untilLogged("stopping once the mounts are unmounted or taken over");
  await application.expectIntact();
  expect((await machine.csi.nodeGetInfo()).nodeId).toBe("m");
  plugin = await machine.plugin();
  expect(await stopped).toBe(0);
  await application.expectIntact();
  expect(plugin.output()).not.toContain("resuming");
});

test("[HOLDER-1] a killed holder gets the mount again, which then survives a kill", async () => {
  await holder.kill();
  holder = await machine.holder();
  await holder.untilLogged("holding a mount");
  await plugin.kill();
  plugin = await machine.startPlugin();
  await application.finish();
  await machine.unstage("v", staged);
});

test("[HOLDER-3] after the last unmount nothing is held, and both stop at once", async () => {
  await until(() => heldBy(holder) === 0);
  expect([await plugin.stop(), await holder.stop()]).toEqual([0, 0]);
  expect(readdirSync(join(machine.kubelet, "plugins_registry"))).toEqual([]);
});
