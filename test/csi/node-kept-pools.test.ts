/** The node plugin with cache_shared: a machine fetches a snapshot's dataset once for all its pods. */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { KEPT_ID_PATTERN } from "#client/cache/kept/kept-directory.ts";
import { ControlClient } from "#client/control/client.ts";
import { runtimeEntries } from "#common/process/lifecycle/runtime-file.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { MIB } from "#common/protocol/limits.ts";
import { Code } from "#csi/grpc/status.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { DelayRelay } from "../support/node/delay-relay.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { ROOT, runOkAs } from "../support/posix/users.ts";
import { status, TestMachine, type TestVolume } from "./support/plugin.ts";

/** The size of each dataset. A Kubernetes namespace may pin one, but not two. */
const DATASET_BYTES = 12 * MIB;
const READ = "stat -c %u train/a; cat train/* | sha256sum";

let relay: DelayRelay;
let machine: TestMachine;
let kept: string;
let expected: string;
let expectedNext: string;
let grants: { whole: string; snapshot: string };

const sh = (directory: string, script: string): Promise<string> => runOkAs(ROOT, directory, script);
const pools = (): string[] => readdirSync(kept).filter((name) => KEPT_ID_PATTERN.test(name));
const inline = (attributes: Record<string, string>): TestVolume =>
  machine.inlineVolume({ grantFile: grants.whole, attributes: { volume: "default@v1", ...attributes } });

/** The paths of the kept datasets that the mount of a pod's directory holds. */
async function heldAt(path: string): Promise<string[]> {
  const entry = runtimeEntries().find(({ device }) => device === mountAt(path)?.device);
  const { datasets } = await new ControlClient(entry?.control ?? "").status();
  return datasets.flatMap((dataset) => (dataset.keptPool === undefined ? [] : dataset.path)).sort();
}

/** The bytes that the machine exchanges with the node during `work`, in multiples of a dataset. */
async function fetchedBy(work: () => Promise<unknown>): Promise<number> {
  const before = relay.carriedBytes;
  await work();
  return (relay.carriedBytes - before) / DATASET_BYTES;
}

beforeAll(async () => {
  const node = await TestNode.start();
  const { path } = await TestMount.mount(node);
  await sh(path, "mkdir -p team/train team/test && for f in {train,test}/{a,b}; do head -c 6M /dev/urandom >team/$f; done && sync .");
  expected = await sh(join(path, "team"), READ);
  await runOk(KISEKI, ["snapshot", "create", path, "v1"]);
  await sh(path, "head -c 120K /dev/urandom >team/train/c && mkdir team/train/.part && ln team/train/a team/train/.part && sync .");
  expectedNext = await sh(join(path, "team"), READ);
  for (const name of ["v2", "v3"]) await runOk(KISEKI, ["snapshot", "create", path, name]);
  const grant = async (...options: string[]) => (await issueGrantFile(node, await node.credentials("t"), ...options)).file;
  grants = { whole: await grant(), snapshot: await grant("--snapshot", "v1") };
  relay = await DelayRelay.open(node.addr);
  kept = join(tempDirectory("kept-"), "kept");
  machine = new TestMachine({ addr: relay.addr }, "--inline-cache-max", "22M", "-o", `cache_shared=${kept}`);
  await machine.startPlugin();
});
afterEach(() => expect({ mounts: machine.mounts(), files: machine.stateFiles() }).toEqual({ mounts: [], files: [] }));
afterAll(cleanUp);

test("[POD-14, KEPT-1] pods with different grants, directories and options fetch a dataset once, and a later pod nothing", async () => {
  const whole = inline({ stage: "team/train", options: "uid=1234" });
  const part = machine.inlineVolume({ grantFile: grants.snapshot, attributes: { subdir: "team", stage: "train" } });
  const together = await fetchedBy(async () => {
    const [a, b] = await Promise.all([whole.publish("a"), part.publish("b")]);
    expect([await sh(join(a, "team"), READ), await sh(b, READ)]).toEqual([expected.replace(/^0/, "1234"), expected]);
  });
  expect(together).toBeWithin(1, 1.1);
  await Promise.all([whole.end("a"), part.end("b")]);
  expect(await fetchedBy(async () => expect(await sh(await part.publish("c"), READ)).toBe(expected))).toBeLessThan(0.02);
  await part.end("c");
  expect(pools()).toHaveLength(1);
  expect(statSync(kept).mode & 0o777).toBe(0o700);
  expect(machine.log().match(/.*"reason":"Staged".*/g)).toEqual(Array(3).fill(expect.not.stringContaining(pools()[0])));
});

test("[POD-11, POD-14] the kept pools that a namespace's inline volumes hold count against its share, also those that they only read", async () => {
  const [train, other] = [inline({ subdir: "team", stage: "train" }), inline({ subdir: "team", stage: "test" })];
  const path = await train.publish("a");
  await expect(other.publish("b")).rejects.toMatchObject(status(Code.resourceExhausted, "plugin.inlineCacheMax"));
  await train.end("a");

  await train.publish("a");
  await sh(path, "cat test/* >/dev/null");
  expect(await heldAt(path)).toEqual(["/team/test", "/team/train"]);
  await train.publish("a");
  await until(async () => (await heldAt(path)).join() === "/team/train", "the release of the pool beyond the share");
  expect(await sh(path, `cat test/* >/dev/null; ${READ}`)).toBe(expected);
  await train.end("a");
});

test("[POD-14, KEPT-5] a new plugin deletes the expired pools, but that of a running pod only after the pod", async () => {
  const volume = inline({ subdir: "team", stage: "train" });
  const path = await volume.publish("a");
  expect(pools()).toHaveLength(2);
  machine.args.push("-o", "cache_shared_ttl=0");
  await machine.startPlugin();
  await until(() => machine.log().includes("deleted unused kept pools"), "the expiry");
  expect(pools()).toHaveLength(1);
  expect(await fetchedBy(async () => expect(await sh(path, READ)).toBe(expected))).toBeLessThan(0.02);
  await volume.end("a");
  await until(() => pools().length === 0, "the expiry of the pod's pool");
});

test("[POD-14, KEPT-12] a pod of a new snapshot, or of a subdirectory, fetches only what is new", async () => {
  const first = inline({ subdir: "team", stage: "train" });
  const next = inline({ volume: "default@v2", subdir: "team", stage: "train" });
  // A namespace may pin only one of them at a time.
  machine.args.push("-o", "cache_shared_ttl=1d");
  await machine.startPlugin();
  await first.publish("a");
  await first.end("a");
  expect(await fetchedBy(async () => expect(await sh(await next.publish("b"), READ)).toBe(expectedNext))).toBeLessThan(0.05);
  await next.end("b");
  for (const stage of ["train/.part", "train"]) {
    const same = inline({ volume: "default@v3", subdir: "team", stage });
    expect(await fetchedBy(async () => sh(await same.publish("c"), `cat ${stage}/* >/dev/null`))).toBeLessThan(0.05);
    await same.end("c");
  }
});

test("[POD-14] the plugin does not start with a directory that is unfit for kept pools", async () => {
  const open = tempDirectory("open-");
  await runOk("chmod", ["777", open]);
  const full = tempDirectory("full-");
  await Bun.write(join(full, "thesis"), "");
  for (const [directory, cause] of [
    [full, "has other files"],
    [join(open, "kept"), `others can write to ${open}`],
  ]) {
    const result = await run(KISEKI, ["csi", "node", ...machine.args, "-o", `cache_shared=${directory}`]);
    expect(result.stderr.split("\n")).toEqual([expect.stringContaining(cause), ""]);
    expect(result.status).not.toBe(0);
  }
});
