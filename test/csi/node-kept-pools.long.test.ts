/** The kept pools of a machine's pods during a slow staging, an upgrade, a kill and an outage. The cases build on each other. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { readdirSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, runOk, TestMount, type TestNode, tempDirectory } from "../support/harness.ts";
import { DISCONNECT_SECONDS, nodeWithPolicy } from "../support/mount/outage.ts";
import { DelayRelay } from "../support/node/delay-relay.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { ROOT, runAs, runOkAs } from "../support/posix/users.ts";
import { TestVolume } from "./support/plugin.ts";
import { type Container, Machine } from "./survival-site.ts";

const DATASET_BYTES = 12_000_000;
/** A walk asks for one level after the other, so this many make a staging last for as long as the network is slow. */
const LEVELS = 300;
const SLOW_ROUND_TRIP_MS = 200;
const READ = "sha256sum <train/a";

let node: TestNode;
let relay: DelayRelay;
let machine: Machine;
let plugin: Container;
let options: string[];
let kept: string;
let grantFile: string;
let expected: string;
let running: TestVolume;
let pool: string;

const inline = (stage: string): TestVolume =>
  new TestVolume(machine, `csi-${crypto.randomUUID()}`, { grantFile, attributes: { volume: "default@v1", subdir: "team", stage } }, true);

async function pools(): Promise<{ pool: string; users: string[] }[]> {
  const lines = (await machine.run(KISEKI, "stage", "--status", "--json", "--cache-shared", kept)).trim().split("\n");
  return lines.map((line) => JSON.parse(line)).filter(({ kind }) => kind === "kept");
}

/** The kubelet repeats its call for a running pod, whose mount then holds the same pool and fetches nothing. */
async function expectSamePool(): Promise<void> {
  const before = relay.carriedBytes;
  await until(async () => {
    await running.publish("a");
    return (await pools()).some(({ users }) => users.length > 0);
  }, "the hold on the pool");
  expect(await runOkAs(ROOT, machine.outside(running.pathFor("a")), READ)).toBe(expected);
  expect((relay.carriedBytes - before) / DATASET_BYTES).toBeLessThan(0.02);
  expect(await pools()).toMatchObject([{ pool }]);
}

beforeAll(async () => {
  node = await nodeWithPolicy(`max_disconnect_seconds=${DISCONNECT_SECONDS}`);
  const writer = await TestMount.mount(node);
  const deep = "d/".repeat(LEVELS);
  const script = `mkdir -p team/{train,broken}/${deep} && head -c ${DATASET_BYTES} /dev/urandom | tee team/broken/a >team/train/a && sync .`;
  await runOkAs(ROOT, writer.path, script);
  expected = await runOkAs(ROOT, join(writer.path, "team"), READ);
  await runOk(KISEKI, ["snapshot", "create", writer.path, "v1"]);
  grantFile = (await issueGrantFile(node, await node.credentials("t"))).file;
  relay = await DelayRelay.open(node.addr);
  kept = join(tempDirectory("kept-"), "kept");
  options = ["-o", `cache_shared=${kept}`];
  machine = await Machine.start(node, relay.addr);
  await machine.holder();
  plugin = await machine.plugin(options);
});
afterAll(cleanUp);
beforeEach(declareFault);

test("[POD-14, KEPT-8] the events of a pod that waits show the progress of the pod that fetches", async () => {
  const other = inline("train");
  running = inline("train");
  relay.roundTripMs = SLOW_ROUND_TRIP_MS;
  const publishing = Promise.all([running.publish("a"), other.publish("b")]);
  await plugin.untilLogged("fetched by another job");
  relay.roundTripMs = 0;
  await publishing;
  expect(plugin.output()).toMatch(/"reason":"Staging".*staging \/train: .* of 11\.4 MiB.*, fetched by another job/);
  await other.end("b");
  [{ pool }] = await pools();
});

test("[POD-14] a running pod keeps its pool after an upgrade of the plugin", async () => {
  const old = plugin;
  plugin = await machine.pluginOfOtherImage(options);
  expect(await old.stop()).toBe(0);
  await expectSamePool();
});

test("[POD-14] a running pod keeps its pool after a kill of the plugin", async () => {
  await plugin.kill();
  plugin = await machine.plugin(options);
  await expectSamePool();
});

test("[POD-14] a running pod keeps its pool after an outage that has wiped its caches", async () => {
  await node.kill();
  await plugin.untilLogged("the caches are wiped");
  await until(async () => (await pools()).some(({ users }) => users.length > 0), "the hold during the outage");
  await node.restart();
  await until(async () => (await runAs(ROOT, machine.outside(running.pathFor("a")), "ls")).status === 0, "the reconnect");
  await expectSamePool();
  await running.end("a");
});

test("[POD-14] the error of a staging on a faulty disk does not name its pool", async () => {
  const building = join(kept, "build/t");
  relay.roundTripMs = SLOW_ROUND_TRIP_MS;
  const failure = inline("broken")
    .publish("c")
    .catch((error: Error) => error.message);
  await plugin.untilLogged("staging /broken: ");
  const [id] = readdirSync(building);
  renameSync(join(building, id, "files"), join(tempDirectory("lost-"), "files"));
  writeFileSync(join(building, id, "files"), "");
  relay.roundTripMs = 0;
  expect(await failure).toContain("/.../");
  expect(await failure).not.toContain(id);
});
