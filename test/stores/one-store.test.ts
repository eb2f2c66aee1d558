/** All nodes of a cluster use one store, whatever its address leads to on each of them. Real nodes, mounts and etcd. */

import { afterEach, expect, test } from "bun:test";
import { existsSync, mkdirSync, readdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { prefixOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { inMount, newDirectory, refused, Site, SUMS, serveOnce, writeFiles } from "../recovery/site.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { releaseBinary } from "../support/releases.ts";
import { type BucketRequest, s3Error } from "../support/stores/memory-bucket.ts";
import { NO_RESPONSE, SCRIPTED_CHUNKS, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

afterEach(cleanUp);
Object.assign(process.env, SCRIPTED_KEYS);

const NO_MARK = refused("the chunks are not there (it lacks the cluster's mark store-");
const NO_CLAIM = refused("the chunks are not there (it lacks the cluster's claim)");
const [MARK, OWNER, CLAIM] = ["site/_kiseki/st/store-", "site/kiseki.json", "site/_kiseki/cl/claim"];

const at = ({ endpoint }: ScriptedS3): string[] => ["--s3-endpoint", endpoint];
const siteOn = (s3: ScriptedS3, init: string[] = []): Promise<Site> => Site.create([...at(s3), "--lease", "10s", ...init], SCRIPTED_CHUNKS);
const keysIn = (s3: ScriptedS3, start = ""): string[] => [...s3.bucket.objects.keys()].filter((key) => key.startsWith(start));
const writes =
  (start: string) =>
  ({ kind, keys }: BucketRequest): boolean =>
    kind === "put" && keys[0].startsWith(start);

/** Starts a node, and kills it during its first write of such a key. `isExecuted` says whether the store executes that write. */
async function crashAt(s3: ScriptedS3, key: string, isExecuted: boolean, args: readonly string[]): Promise<void> {
  const sent = s3.delayNext(writes(key), NO_RESPONSE);
  const node = Bun.spawn([KISEKI, "serve", "--listen", "127.0.0.1:0", "--chunk-servers", "0", ...args], {
    env: process.env,
    stdio: ["ignore", "ignore", "ignore"],
  });
  const execute = await Promise.race([sent, node.exited.then((status) => Promise.reject(new Error(`the node exited with ${status}`)))]);
  node.kill("SIGKILL");
  await node.exited;
  if (isExecuted) execute();
}

test("[CLUSTER-19] a node or an import whose endpoint leads to another bucket is refused, and writes nothing there", async () => {
  using own = new ScriptedS3();
  using other = new ScriptedS3();
  const single = await TestNode.start();
  await inMount(single.addr, await single.credentials("u"), writeFiles("f", 1));
  await single.stop();
  const site = await siteOn(own, ["--ca", join(single.dataDir, "pki")]);
  const a = await site.start("a");
  const dataDir = newDirectory();
  expect(await serveOnce(dataDir, [...site.as("b"), ...at(other)])).toMatchObject(NO_MARK);
  const importing = ["cluster", "import", ...site.as("c"), "--data-dir", single.dataDir];
  expect(await run(KISEKI, [...importing, ...at(other)])).toMatchObject(NO_MARK);
  expect(keysIn(other)).toEqual([]);

  // Release 0.8.0 or a placed tenant can have left this object in another bucket.
  other.bucket.objects.set(OWNER, own.bucket.objects.get(OWNER));
  await a.stop();
  expect(await serveOnce(a.dataDir, [...site.as("a"), ...at(other)])).toMatchObject(NO_MARK);
  await runOk(KISEKI, importing);
  await Promise.all([site.start("b", dataDir), a.restart()]);
  expect([keysIn(own, MARK).length, keysIn(other)]).toEqual([1, [OWNER]]);
});

test("[CLUSTER-19] of nodes that start together, only those on the store that etcd chooses serve", async () => {
  using first = new ScriptedS3();
  using second = new ScriptedS3();
  const site = await siteOn(first);
  const stores = [first, first, second, second];
  // No node's record arrives before all nodes have found that etcd has no mark.
  const all = Promise.withResolvers<void>();
  let waiting = 0;
  for (const s3 of [first, second])
    s3.rule = (request) => {
      if (!writes(MARK)(request)) return undefined;
      if (++waiting === stores.length) all.resolve();
      return all.promise.then(() => s3.bucket.execute(request));
    };
  const starts = stores.map((s3, i) => site.start(`n${i}`, newDirectory(), at(s3)).then(() => "serves", String));
  const outcomes = await Promise.all(starts);
  const [chosen, lost] = outcomes[0] === "serves" ? [first, second] : [second, first];
  expect(outcomes).toEqual(stores.map((s3) => (s3 === chosen ? "serves" : NO_MARK.stderr)));
  expect([keysIn(chosen, MARK).length, keysIn(lost)]).toEqual([1, []]);
});

test("[CLUSTER-19] a first node that crashes, or finds its store down, blocks neither itself nor another node", async () => {
  using own = new ScriptedS3();
  using other = new ScriptedS3();
  const site = await siteOn(own);
  const dataDir = newDirectory();
  const first = [...site.as("a"), "--data-dir", dataDir];
  other.rule = (request) => (request.kind === "put" ? s3Error(403, "AccessDenied") : undefined);
  expect(await serveOnce(dataDir, [...site.as("a"), ...at(other)])).toMatchObject(refused("lack permission"));
  // etcd has not learnt of this record, so the cluster can still get another store.
  await crashAt(other, MARK, true, [...first, ...at(other)]);
  await crashAt(own, MARK, false, first);
  await crashAt(own, OWNER, false, first);
  expect(await serveOnce(newDirectory(), [...site.as("b"), ...at(other)])).toMatchObject(NO_MARK);
  await crashAt(own, CLAIM, false, [...site.as("b"), "--data-dir", newDirectory()]);
  const b = await site.start("b");
  await site.start("a", dataDir);
  await inMount(site.addr, await b.credentials("t"), writeFiles("f", 2));
  expect([own.bucket.chunkKeys.length, keysIn(own, MARK).length, keysIn(other, OWNER)]).toEqual([2, 1, []]);
});

test("[CLUSTER-19] a shared directory needs the mark before the cluster has any data or claim", async () => {
  const shared = join(tempDirectory("chunks-"), "shared");
  const site = await Site.create([], shared);
  await (await site.start("a")).stop();
  // This is the state after a crash of the first node between the election and its claim.
  await site.etcd.ctl("del", (await site.etcd.ctl("get", "--prefix", "--keys-only", "kiseki/")).match(/^.*~history\/term$/m)[0]);
  rmSync(join(shared, "_kiseki/claim"));
  renameSync(shared, `${shared}.away`);
  mkdirSync(shared);
  const dataDir = newDirectory();
  expect([await serveOnce(dataDir, site.as("b")), readdirSync(shared)]).toMatchObject([NO_MARK, []]);
  renameSync(`${shared}.away`, shared);
  await site.start("b", dataDir);
  expect(existsSync(join(shared, "_kiseki/claim"))).toBeTrue();
});

longTest("[CLUSTER-20] after a move, a node refuses the old store, even if that has the same name and could not be closed", async () => {
  using old = new ScriptedS3();
  using next = new ScriptedS3();
  const site = await siteOn(old);
  const a = await site.start("a");
  const move = ["move-chunks", "--cluster", site.file, "--data-dir", a.dataDir, "--to", SCRIPTED_CHUNKS, ...at(next)];
  await runOk(KISEKI, move);
  await a.stop();
  old.rule = (request) => (writes(CLAIM)(request) ? s3Error(403, "AccessDenied") : undefined);
  site.file = join(tempDirectory("cluster-"), "moved.json");
  await runOk(KISEKI, [...move, "--switch", "--out", site.file]);
  expect(await serveOnce(a.dataDir, [...site.as("a"), ...at(old)])).toMatchObject(refused("which kiseki move-chunks created"));
  await site.start("a", a.dataDir);
});

test("[CLUSTER-19, CLUSTER-20] a cluster from before the marks gets its mark only in the store that it has used, and can be rolled back", async () => {
  using own = new ScriptedS3();
  using other = new ScriptedS3();
  const [site, earlier] = [await siteOn(own), await releaseBinary()];
  const a = await site.start("a", newDirectory(), ["--metadata-backup-interval", "1s"], earlier);
  const credentials = await a.credentials("t");
  const sums = await inMount(a.addr, credentials, `${writeFiles("f", 2)}; ${SUMS}`);
  await until(() => own.bucket.objects.has("site/_kiseki/te/tenant-t"), "a metadata backup");
  const astray = await site.start("b", newDirectory(), [], earlier);
  await astray.stop();
  await a.stop();
  // Releases before 0.9.0 wrote no mark.
  await site.etcd.ctl("del", "--prefix", prefixOf(readClusterFile(site.file)) + Key.storeMark.below());
  for (const key of keysIn(own, MARK)) own.bucket.objects.delete(key);
  expect([await serveOnce(newDirectory(), [...site.as("c"), ...at(other)]), keysIn(other)]).toMatchObject([NO_CLAIM, []]);
  expect(await serveOnce(astray.dataDir, [...site.as("b"), ...at(other)])).toMatchObject(NO_CLAIM);

  // Neither a full store nor a lost claim stops the upgrade.
  own.bucket.objects.delete(CLAIM);
  own.rule = (request) => (request.kind === "put" ? s3Error(403, "QuotaExceeded") : undefined);
  await (await site.start("b", astray.dataDir)).stop();
  expect(keysIn(own, MARK)).toEqual([]);
  own.rule = () => undefined;
  for (const binary of [KISEKI, earlier, KISEKI]) {
    const node = await site.start("a", a.dataDir, [], binary);
    expect([await inMount(node.addr, credentials, SUMS), keysIn(own, MARK).length]).toEqual([sums, 1]);
    await node.stop();
  }
});
