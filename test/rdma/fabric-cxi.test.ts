/**
 * The cxi transport against a simulated provider (support/fabric/simulated-cxi.c). Checks kiseki's calls to libfabric, not Slingshot's
 * behaviour.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { expectTransfersOver } from "../support/fabric/over-fabric.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

const ADVISED = "FI_CXI_MR_MATCH_EVENTS=1 FI_CXI_OPTIMIZED_MRS=0 CXI_FORK_SAFE=1";
const IN_JOB = { SLINGSHOT_VNIS: "4711" };
const directory = tempDirectory("cxi-");
const simulated = (log: string) => ({ LD_LIBRARY_PATH: directory, SIMULATED_CXI_LOG: join(directory, log) });
const domainsOpened = (log: string) => [...new Set(readFileSync(join(directory, log), "utf8").trim().split("\n"))].sort();

let node: TestNode;
beforeAll(async () => {
  const real = (await runOk("gcc", ["-print-file-name=libfabric.so.1"])).trim();
  const source = join(import.meta.dir, "../support/fabric/simulated-cxi.c");
  await runOk("gcc", ["-shared", "-fPIC", `-DREAL_LIBFABRIC="${real}"`, "-o", join(directory, "libfabric.so.1"), source]);
  node = await TestNode.start({ args: ["--transports", "cxi", "--fabric-auth-key", "5/7:100"], env: simulated("node") });
});

test("a node opens every adapter with its service ID, and keeps libfabric's universe size", () => {
  expect(domainsOpened("node")).toEqual([`cxi0 5:100 ${ADVISED}`, `cxi1 7:100 ${ADVISED}`]);
});

test("a mount in a job uses the storage VNI on every adapter", async () => {
  const args = ["-o", "transport=cxi,fabric_auth_key=9:100,cache_mode=bypass"];
  await using mount = await TestMount.mount(node, { args, env: { ...simulated("job"), ...IN_JOB } });
  await expectTransfersOver("cxi", mount);
  expect(domainsOpened("job")).toEqual(["cxi0", "cxi1"].map((adapter) => `${adapter} 9:100 ${ADVISED} FI_UNIVERSE_SIZE=16`));
});

test("fabric_interface selects one adapter, and the user's variables win", async () => {
  const args = ["-o", "transport=cxi,fabric_interface=cxi1"];
  await using _ = await TestMount.mount(node, { args, env: { ...simulated("one"), FI_UNIVERSE_SIZE: "64" } });
  expect(domainsOpened("one")).toEqual([`cxi1 0:0 ${ADVISED} FI_UNIVERSE_SIZE=64`]);
});

test.each([
  ["transport=cxi", 1, "set -o fabric_auth_key=SERVICE:VNI"],
  ["transport=cxi,fabric_interface=cxi7", 1, "no Slingshot adapter has the name or address cxi7; available: cxi0, cxi1"],
  ["fabric_auth_key=100", 2, "-o fabric_auth_key: expected SERVICE:VNI"],
])("a mount in a job with -o %s fails and names the remedy", async (words, status, message) => {
  const where = ["--data-addr", node.addr, "--credentials", await node.credentials("t"), "--cache-dir", tempDirectory("cache-")];
  const result = await run(KISEKI, ["mount", tempDirectory("refused-"), ...where, "-o", words], {
    env: { ...simulated("refused"), ...IN_JOB },
  });
  expect(result).toMatchObject({ status, stderr: expect.stringContaining(message) });
});
