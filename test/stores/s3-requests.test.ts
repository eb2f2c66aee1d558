/** Which requests a node sends to a real S3 server, and how many of them at once. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { readCredentialsFile } from "#client/crypto/credentials.ts";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { S3Place } from "#node/chunks/s3/s3-place.ts";
import { codeOf } from "#node/chunks/testing/conformance.ts";
import { trailerOf } from "#node/chunks/trailer.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { bucketClient } from "../support/stores/s3-buckets.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";
import { tlsFront } from "../support/stores/tls-front.ts";

const FILES = 64;
const FILE_BYTES = 110_000;
/** A thread for each file. Content depends on the seed and the file's number. */
const SMALL_FILES = `
import concurrent.futures, os, random, sys
mode, directory, seed = sys.argv[1:]
os.makedirs(directory, exist_ok=True)
def one(i):
    content = random.Random(f"{seed} {i}").randbytes(${FILE_BYTES})
    with open(f"{directory}/{i}", mode + "b") as f:
        if mode == "w": f.write(content)
        else: assert f.read() == content
list(concurrent.futures.ThreadPoolExecutor(${FILES}).map(one, range(${FILES})))
os.fsync(os.open(directory, os.O_RDONLY))
`;

let s3: TestS3;
beforeAll(async () => {
  s3 = await TestS3.start();
}, S3_START_MS);
afterAll(cleanUp);

const smallFiles = (mode: "r" | "w", mount: TestMount, seed: string) =>
  runOk("python3", ["-c", SMALL_FILES, mode, join(mount.path, seed), seed]);

/** A limit that is set through the node holds at once. With --data-dir, the node notices it up to 0.5 s later. */
const asOperator = ({ addr }: TestNode | TestCluster, { dataDir }: TestNode) => ["--data-addr", addr, "--ca", join(dataDir, "pki")];

/** Requests about the chunks that were uploaded since the last reset. The node's health checks look up others. */
function requestsOfUploads(): string[] {
  const uploaded = new Set(s3.meter.requests.filter(({ kind }) => kind === "put").map(({ path }) => path));
  return s3.meter.requests.filter(({ path }) => uploaded.has(path)).map(({ kind, status }) => `${kind} ${status}`);
}
const ONE_PUT_EACH = new Array(FILES).fill("put 200");

describe("one node, over https", () => {
  let node: TestNode;
  beforeAll(async () => {
    const front = await tlsFront(s3.endpoint, "127.0.0.1");
    const args = [...s3.args("single"), "--s3-endpoint", front.url];
    node = await TestNode.start({ args, env: { ...s3.environment, NODE_EXTRA_CA_CERTS: front.caFile } });
  }, S3_START_MS);
  afterAll(() => node.stop());

  test("an upload has its CRC32, and its SHA-256 only if the store has accepted a wrong CRC32", async () => {
    await using mount = await TestMount.mount(node);
    await runOk("dd", ["if=/dev/urandom", `of=${mount.path}/two`, "bs=1M", "count=5", "conv=fsync"]);
    const [probe, ...others] = s3.meter.requests.filter(({ method }) => method === "PUT");
    const forms = others.map(({ headers }) => [
      headers.has("x-amz-checksum-crc32"),
      headers.get("x-amz-content-sha256") === "UNSIGNED-PAYLOAD",
    ]);
    expect([probe?.path, s3.meter.count("put")]).toEqual([`/${s3.bucket}/single/_probe-checksum`, 2]);
    expect(forms).toEqual(others.map(() => [true, probe?.status === 400]));
  });

  test("64 writers of small files have 64 requests in flight, one for each file; so have readers, whose successors have none", async () => {
    {
      await using mount = await TestMount.mount(node);
      s3.meter.reset();
      const held = s3.meter.hold(FILES, "put");
      await smallFiles("w", mount, "small");
      await mount.unmount();
      expect([await held, requestsOfUploads()]).toEqual([FILES, ONE_PUT_EACH]);
    }
    s3.meter.reset();
    const held = s3.meter.hold(FILES, "get");
    for (let pass = 0; pass < 2; pass++) {
      await using mount = await TestMount.mount(node);
      await smallFiles("r", mount, "small");
    }
    expect([await held, s3.meter.count("get")]).toEqual([FILES, FILES]);
  });

  test("[SYNC-6] kiseki sync imports small files with 128 requests in flight, one for each; a second run sends none", async () => {
    const source = tempDirectory("source-");
    for (let i = 0; i < 4 * FILES; i++) writeFileSync(join(source, String(i)), randomBytes(FILE_BYTES));
    const args = ["sync", source, "kiseki://default/imported", "--data-addr", node.addr, "--credentials", await node.credentials("t")];
    s3.meter.reset();
    const held = s3.meter.hold(2 * FILES, "put");
    await runOk(KISEKI, args);
    expect([await held, requestsOfUploads()]).toEqual([2 * FILES, new Array(4 * FILES).fill("put 200")]);
    s3.meter.reset();
    await runOk(KISEKI, args);
    expect(s3.meter.count("put", "get")).toBe(0);
  });

  test("8 mounts that read one file at once fetch it once", async () => {
    const [source, content] = [join(tempDirectory("source-"), "file"), randomBytes(24 << 20)];
    writeFileSync(source, content);
    {
      await using writer = await TestMount.mount(node);
      await runOk("cp", [source, writer.path]);
      await writer.unmount();
    }
    await using mounts = new AsyncDisposableStack();
    const readers = await Promise.all(Array.from({ length: 8 }, async () => mounts.use(await TestMount.mount(node))));
    s3.meter.reset();
    await Promise.all(readers.map(({ path }) => runOk("cmp", [source, join(path, "file")])));
    expect(s3.meter.bytes("get") / content.length).toBeWithin(1, 1.1);
  });

  test("a new small file is one request with a grant and under a quota", async () => await expectOneRequestEach(node, node));

  test("at a full quota a new chunk is refused, and one that only the store knows is accepted", async () => {
    const { ca, cert, key } = await readCredentialsFile(await node.credentials("full"), async () => "");
    const upload = async (n: number): Promise<string> => {
      const identity = { tls: { ca, cert, key }, sessionId: randomBytes(SESSION_ID_BYTES), clientVersion: "test" };
      const client = new NodeClient({ addrs: [node.addr], role: "meta", requestTimeoutMs: 60_000, connectTimeoutMs: 60_000, ...identity });
      await client.connect();
      const code = await codeOf(client.call("chunkPut", { id: new Uint8Array(32).fill(n) }, { body: [body] }));
      await client.close();
      return code;
    };
    const body = randomBytes(FILE_BYTES);
    const objects = new S3Place(bucketClient(s3.direct, s3.bucket), "single").objects("full");
    await objects.put("01".repeat(32), body, trailerOf(body));
    await runOk(KISEKI, ["tenant", "limit", "full", "--bytes", "1K", ...asOperator(node, node)]);
    expect([await upload(2), await upload(1), await objects.stat("02".repeat(32))]).toEqual(["over_quota", "done", null]);
  });
});

test("a new small file is one request in a cluster, with a grant and under a quota", async () => {
  const cluster = await TestCluster.start({ init: s3.args("cluster"), env: s3.environment });
  await (await TestMount.mount(cluster)).unmount();
  await cluster.untilHealthy();
  await expectOneRequestEach(cluster, cluster.node(await cluster.owner()));
  await cluster.kill();
});

async function expectOneRequestEach(site: TestNode | TestCluster, owner: TestNode): Promise<void> {
  await runOk(KISEKI, ["tenant", "limit", "t", "--bytes", "10G", ...asOperator(site, owner)]);
  const { file } = await issueGrantFile(owner, await site.credentials("t"));
  await using mount = await TestMount.mount({ addr: site.addr, credentials: async () => file });
  s3.meter.reset();
  await smallFiles("w", mount, "granted");
  await mount.unmount();
  await runOk(KISEKI, ["gc", "--data-addr", site.addr, "--credentials", await site.credentials("t")]);
  expect(requestsOfUploads()).toEqual(ONE_PUT_EACH);
}
