/** A store that is gone, replaced or contested. Real nodes, mounts and etcd. */

import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdirSync, readdirSync, renameSync } from "node:fs";
import { join } from "node:path";
import { copyOf, inMount, newDirectory, refused, Site, SUMS, serveOnce, untilStopped, writeFiles } from "../recovery/site.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { connect, identityIn, outcomeOf } from "../support/node/modified-client.ts";
import { chunkOfKey, MemoryBucket } from "../support/stores/memory-bucket.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

afterEach(cleanUp);
Object.assign(process.env, SCRIPTED_KEYS);

const [STORED, NEW] = [1, 2].map((byte) => new Uint8Array(32).fill(byte));
const UPLOAD = { body: [new Uint8Array(100)] };
const CLAIM = "site/_kiseki/cl/claim";

const takeStore = (dataDir: string) => run(KISEKI, ["gc", "--data-dir", dataDir, "--take-store"]);

/** Uploads a chunk. `outcomes` are those of reading and verifying it, and of another upload, at the node and at its chunk server. */
async function useStore(node: TestNode) {
  const identity = identityIn(await node.credentials("t"));
  const [owner, server] = [await connect(node.addr, identity), await connect(node.serverAddr(0), identity, { role: "chunks" })];
  await owner.call("chunkPut", { id: STORED }, UPLOAD);
  return async (): Promise<string[]> => {
    const outcomes = [await outcomeOf(owner.call("chunkVerify", { id: STORED }))];
    for (const client of [owner, server]) {
      outcomes.push(await outcomeOf(client.call("chunkGet", { id: STORED, offset: 0, length: 100 })));
      outcomes.push(await outcomeOf(client.call("chunkPut", { id: NEW }, UPLOAD)));
    }
    return [...new Set(outcomes)];
  };
}

beforeEach(declareFault);

test("[CLUSTER-1] nothing is written into the mountpoint of a shared directory, and no chunk counts as lost there", async () => {
  const shared = join(tempDirectory("chunks-"), "shared");
  const site = await Site.create(["--replicas", "1"], shared);
  await using node = await site.start("a", newDirectory(), ["--chunk-servers", "1"]);
  const outcomes = await useStore(node);
  await site.untilSettled();
  renameSync(shared, `${shared}.away`);
  mkdirSync(shared);
  expect(await outcomes()).toEqual(["io"]);
  expect(await takeStore(node.dataDir)).toMatchObject(refused("mount the cluster's shared directory"));
  expect(await serveOnce(newDirectory(), site.as("b"))).toMatchObject(refused("mount the cluster's shared directory"));
  await until(
    async () =>
      (await run(KISEKI, ["status", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")])).stdout.includes(
        "the chunks are not there",
      ),
    "status",
  );
  expect(readdirSync(shared)).toEqual([]);
  renameSync(`${shared}.away`, shared);
  expect(await outcomes()).toEqual(["ok"]);
});

test("[CLUSTER-1] an empty bucket at the store's address gets no upload, cannot be taken, and no chunk counts as lost there", async () => {
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: [...s3.args, "--chunk-servers", "1"] });
  const outcomes = await useStore(node);
  const own = s3.bucket;
  s3.bucket = new MemoryBucket();
  expect(await outcomes()).toEqual(["io"]);
  expect(await takeStore(node.dataDir)).toMatchObject(refused("the same store as before"));
  expect(s3.bucket.chunkKeys).toEqual([]);
  s3.bucket = own;
  expect(await outcomes()).toEqual(["ok"]);
});

test("[BACKUP-6] a node whose claim is missing deletes nothing and writes no new one, until it takes the store", async () => {
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: s3.args });
  const gc = async () => await run(KISEKI, ["gc", "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
  expect(await gc()).toMatchObject({ status: 0 });
  await node.stop();
  expect(s3.bucket.objects.delete(CLAIM)).toBeTrue();
  await node.restart();
  expect([await gc(), s3.bucket.objects.has(CLAIM)]).toMatchObject([refused("has lost its claim"), false]);
  expect([await takeStore(node.dataDir), await gc()]).toMatchObject([{ status: 0 }, { status: 0 }]);
});

test("[BACKUP-6] of several copies only one takes the store, at once or later, and a former holder's late claim changes nothing", async () => {
  using s3 = new ScriptedS3();
  await using original = await TestNode.start({ args: s3.args });
  const credentials = await original.credentials("t");
  await inMount(original.addr, credentials, writeFiles("f", 1));
  await original.stop();
  const [lateClaim, stopped] = [s3.bucket.objects.get(CLAIM), copyOf(original.dataDir)];
  const copies = await Promise.all([0, 1].map(() => TestNode.start({ dataDir: copyOf(original.dataDir) })));
  const sums = await Promise.all(copies.map(({ addr }) => inMount(addr, credentials, `${writeFiles("g", 1)}; ${SUMS}`)));
  const statuses = await Promise.all(copies.map(async ({ dataDir }) => (await takeStore(dataDir)).status));
  expect(statuses.toSorted()).toEqual([0, 1]);
  const winner = copies[statuses.indexOf(0)];
  await untilStopped(copies[statuses.indexOf(1)], "another copy has taken the store");
  expect(await takeStore(stopped)).toMatchObject(refused("another copy of this metadata has taken"));

  await winner.stop();
  s3.bucket.objects.set(CLAIM, lateClaim);
  expect(await serveOnce(original.dataDir, [])).toMatchObject(refused("another copy has taken the store"));
  await winner.restart();
  expect(await inMount(winner.addr, credentials, SUMS)).toBe(sums[statuses.indexOf(0)]);
  await winner.stop();
  // The remedy that the refusal names.
  await using last = await TestNode.start({ dataDir: stopped, args: ["--restored"] });
  expect(await takeStore(last.dataDir)).toMatchObject({ status: 0 });
});

test("[SPACE-2] a repeated upload does not rewrite an old object, and still protects it across a restart", async () => {
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: s3.args });
  const client = await connect(node.addr, identityIn(await node.credentials("t")));
  await client.call("chunkPut", { id: STORED }, UPLOAD);
  for (const { modified } of s3.bucket.objects.values()) modified.setFullYear(2020);
  const from = s3.requests.length;
  expect((await client.call("chunkPut", { id: STORED }, UPLOAD)).response.existed).toBeTrue();
  expect(s3.requests.slice(from).filter(({ kind, keys }) => kind !== "get" && chunkOfKey(keys[0]))).toEqual([]);
  await node.kill();
  await runOk(KISEKI, ["gc", "--data-dir", node.dataDir]);
  await node.restart();
  await runOk(KISEKI, ["gc", "--data-dir", node.dataDir, "--force"]);
  expect(s3.bucket.chunkKeys).toHaveLength(1);
});
