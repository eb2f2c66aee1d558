/** What killed mounts leave in the runtime directory. */
import { afterAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { findRuntimeFile } from "#common/process/lifecycle/runtime-file.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, TestMount, TestNode } from "../support/harness.ts";

afterAll(cleanUp);

function filesOf(mount: TestMount): string[] {
  const { path, entry } = findRuntimeFile(mount.path);
  return [path, entry.control];
}

test("a new mount removes the runtime files of a killed one at another mountpoint, and keeps those of a frozen one", async () => {
  const node = await TestNode.start();
  const [killed, frozen] = [await TestMount.mount(node), await TestMount.mount(node)];
  const [dead, live] = [filesOf(killed), filesOf(frozen)];
  await killed.kill();
  frozen.freeze();
  await TestMount.mount(node);
  await until(() => !dead.some(existsSync), "the killed mount's files to go");
  expect(live.filter(existsSync)).toEqual(live);
  frozen.resume();
  await frozen.unmount();
});
