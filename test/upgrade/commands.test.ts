/** The commands of each release against a node of the other one: the requests that rolling.test.ts does not cause. */
import { afterAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { failureOf } from "#client/assembly/error-messages.ts";
import { readCredentialsFile } from "#client/crypto/credentials.ts";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { VERSION } from "#common/version.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";

afterAll(cleanUp);

const OLD = { binary: await releaseBinary("49f8500"), version: "0.1.0" };
const CURRENT = { binary: KISEKI, version: VERSION };

test.each([
  ["of 49f8500 work against this node", OLD, CURRENT],
  ["of this release work against a 49f8500 node", CURRENT, OLD],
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
  await runOk(client.binary, ["tenant", "rotate", "t", ...asTenant]);
  await runOk(client.binary, ["tenant", "shred", "t", ...asOperator, "--yes"]);
  expect((await run(client.binary, ["namespace", "list", ...asTenant])).status).toBe(4);
});

test.each([
  ["of 49f8500 uses the fabric of this node", OLD, CURRENT],
  ["of this release uses the fabric of a 49f8500 node", CURRENT, OLD],
])("a mount %s", async (_, client, server) => {
  await using node = await TestNode.start({ binary: server.binary, args: ["--transports", "libfabric:net"] });
  const mount = await TestMount.mount(node, { binary: client.binary, args: ["-o", "transport=libfabric:net,cache_mode=bypass"] });
  const fabricBytes = async (): Promise<number> =>
    JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"])).transport.fabricBytes;
  // A mount of 49f8500 opens its fabric in the background, and uses TLS meanwhile.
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

test("a running client gains and loses a feature as its node is upgraded and rolled back", async () => {
  await using node = await TestNode.start({ binary: OLD.binary });
  const { ca, cert, key } = await readCredentialsFile(await node.credentials("t"), async () => "");
  const client = new NodeClient({
    addrs: [node.addr],
    tls: { ca, cert, key },
    sessionId: crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES)),
    role: "meta",
    clientVersion: VERSION,
    requestTimeoutMs: 60_000,
    connectTimeoutMs: 60_000,
  });
  const migrate = (): Promise<unknown> =>
    client.call("migrate", { step: "begin", chunks: [] }).then(({ response }) => response.state, failureOf);
  const refusal = {
    exitStatus: 1,
    message: `the node at ${node.addr} (kiseki 0.1.0) does not support migrating format 1 data: upgrade it to kiseki 0.2.0 or later`,
  };
  try {
    await client.connect();
    expect(await migrate()).toEqual(refusal);
    node.binary = KISEKI;
    await node.restart();
    expect(await migrate()).toBe("migrated");
    node.binary = OLD.binary;
    await node.restart();
    expect(await migrate()).toEqual(refusal);
    expect(client.terms).toEqual({ protocol: 12, features: [] });
  } finally {
    client.abandon();
  }
});
