/** The commands of each release against a node of the other one: the requests that rolling.test.ts does not cause. */

import { afterAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { VERSION } from "#common/version.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { RELEASE, releaseBinary } from "../support/releases.ts";

afterAll(cleanUp);

const OLD = { binary: await releaseBinary(), version: RELEASE.version };
const CURRENT = { binary: KISEKI, version: VERSION };

test.each([
  ["of the last release work against this node", OLD, CURRENT],
  ["of this release work against a node of the last release", CURRENT, OLD],
])("commands %s", async (_, client, server) => {
  await using node = await TestNode.start({ binary: server.binary });
  const asTenant = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  const asOperator = ["--data-addr", node.addr, "--ca", join(node.dataDir, "pki")];
  const json = async (command: string, as: readonly string[]): Promise<unknown> =>
    JSON.parse(await runOk(client.binary, [...command.split(" "), ...as, "--json"]));

  await runOk(client.binary, ["policy", "set", "max_cache_bytes=1G", "--data-dir", node.dataDir]);
  await node.restart();
  expect(await json("policy show-effective", asTenant)).toMatchObject({ policy: { max_cache_bytes: 2 ** 30 } });
  expect(await json("namespace create first", asTenant)).toMatchObject({ name: "first" });
  expect(await json("namespace rename first second", asTenant)).toMatchObject({ name: "second" });

  const mount = await TestMount.mount(node, { binary: client.binary, namespace: "second" });
  await runOk("tee", [join(mount.path, "file")], { stdin: "kept" });
  expect(await runOk(client.binary, ["clients", ...asOperator])).toMatch(new RegExp(` mount +${client.version} `));
  await mount.unmount();

  expect(await json("namespace delete second --force --keep 1d", asTenant)).toMatchObject({ deletedUntil: expect.any(String) });
  expect(await json("namespace list --deleted", asTenant)).toMatchObject({ name: "second" });
  expect(await json("namespace undelete second", asTenant)).toMatchObject({ name: "second" });
  expect(await json("tenant limit t --bytes 1T", asOperator)).toMatchObject({ tenant: "t" });
  expect(await json("quota", asTenant)).toMatchObject({ bytes: { limit: 2 ** 40 } });
  expect(await json("status", asOperator)).toMatchObject({ version: server.version, problems: [] });
  expect(await json("gc --dry-run", asTenant)).toMatchObject({ freedChunks: 0 });
  const grant = join(tempDirectory("grant-"), "grant.json");
  const tenant = (...args: string[]) => runOk(client.binary, ["tenant", ...args]);
  await tenant("grant", "t", ...asTenant, "--ca", join(node.dataDir, "pki"), "--namespace", "second", "--expires", "1h", "--out", grant);
  const asJob = ["--data-addr", node.addr, "--credentials", grant];
  for (const command of ["create", "hold", "release"]) await json(`snapshot ${command} kiseki://second v1`, asTenant);
  expect(await runOk(client.binary, ["cat", "kiseki://second@v1/file", ...asJob])).toBe("kept");
  await tenant("revoke", "t", ...asOperator, "--serial", ((await json("tenant grants t", asOperator)) as { serial: string }).serial);
  expect((await run(client.binary, ["ls", "kiseki://second/", ...asJob])).status).toBe(4);
  await tenant("rotate", "t", ...asTenant);
  await runOk(client.binary, ["tenant", "shred", "t", ...asOperator, "--yes"]);
  expect((await run(client.binary, ["namespace", "list", ...asTenant])).status).toBe(4);
});

test.each([
  ["of the last release uses the fabric of this node", OLD, CURRENT],
  ["of this release uses the fabric of a node of the last release", CURRENT, OLD],
])("a mount %s", async (_, client, server) => {
  await using node = await TestNode.start({ binary: server.binary, args: ["--transports", "libfabric:net"] });
  const mount = await TestMount.mount(node, { binary: client.binary, args: ["-o", "transport=libfabric:net,cache_mode=bypass"] });
  const fabricBytes = async (): Promise<number> =>
    JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"])).transport.fabricBytes;
  // Until its fabric is open, a mount uses TLS.
  await until(async () => {
    await runOk("dd", ["if=/dev/urandom", `of=${join(mount.path, "first")}`, "bs=1M", "count=1", "conv=fsync"]);
    return (await fabricBytes()) > 0;
  }, "the fabric to open");
  const before = await fabricBytes();
  const data = randomBytes(9_000_000).toString("base64");
  await runOk("dd", [`of=${join(mount.path, "file")}`, "bs=1M", "iflag=fullblock", "conv=fsync"], { stdin: data });
  expect((await runOk("dd", [`if=${join(mount.path, "file")}`, "bs=1M", "iflag=direct"])) === data).toBe(true);
  expect(await fabricBytes()).toBeGreaterThan(before);
  await mount.unmount();
});
