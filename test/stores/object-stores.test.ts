/** Chunks in a real Ceph, over librados and S3: the guarantees of every chunk store, and mounts of nodes that use it. */

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { pagesOfParts } from "#node/chunks/listing.ts";
import { objectPages } from "#node/chunks/objects/object-directory.ts";
import type { ObjectPlace } from "#node/chunks/objects/object-place.ts";
import { ObjectChunkStores } from "#node/chunks/placement/object-chunk-stores.ts";
import { proposeRecord } from "#node/chunks/placement/record.ts";
import { TenantPlaces } from "#node/chunks/placement/tenant-places.ts";
import { RadosPlace } from "#node/chunks/rados/rados-place.ts";
import { S3Client } from "#node/chunks/s3/s3-client.ts";
import { S3Credentials } from "#node/chunks/s3/s3-credentials.ts";
import { S3Place } from "#node/chunks/s3/s3-place.ts";
import { chunkStoreConformance } from "#node/chunks/testing/conformance.ts";
import { trailerOf } from "#node/chunks/trailer.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { TestEtcd } from "../support/cluster/test-etcd.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { FABRIC_ARGS, falseClaimsSuite } from "../support/node/false-claims.ts";
import { TestCeph } from "../support/stores/ceph.ts";
import { s3BucketSuite } from "../support/stores/s3-buckets.ts";
import { tlsFront } from "../support/stores/tls-front.ts";

let ceph: TestCeph;
beforeAll(async () => {
  ceph = await TestCeph.start();
});
afterAll(cleanUp);

const opened: ObjectPlace[] = [];
afterAll(async () => {
  for (const place of opened) await place.close();
});

function s3Place(prefix: string): ObjectPlace {
  const { S3_BUCKET: bucket, S3_ENDPOINT: endpoint } = ceph.settings;
  return new S3Place(new S3Client({ bucket, endpoint, region: "us-east-1" }, new S3Credentials(null, ceph.s3Environment)), prefix);
}

let stores = 0;
chunkStoreConformance("s3", () => {
  const prefix = `conformance/${stores++}`;
  return { open: () => new ObjectChunkStores(s3Place(prefix), null).of("acme"), destroy: () => {} };
});

s3BucketSuite("radosgw", () => ({ endpoint: ceph.settings.S3_ENDPOINT, environment: ceph.s3Environment }));

falseClaimsSuite("a cluster on S3, with chunk caches", async () => {
  const { S3_BUCKET, S3_ENDPOINT } = ceph.settings;
  const { addr, nodes } = await TestCluster.start({
    names: ["a", "b"],
    init: ["--chunks", `s3://${S3_BUCKET}/claims`, "--s3-endpoint", S3_ENDPOINT],
    serve: () => [...FABRIC_ARGS, "--chunk-cache-max", "64M"],
    env: ceph.s3Environment,
  });
  const objects = s3Place("claims").objects("t");
  return {
    addr,
    nodes: [...nodes.values()],
    harm: (id, stored) => (stored === null ? objects.delete(id.toHex()) : objects.put(id.toHex(), stored, new Uint8Array(0))),
  };
});

let pool: Promise<RadosPlace> | null = null;
function radosStores(): Promise<ObjectChunkStores> {
  const { CEPH_CONF: conf, CEPH_POOL: name } = ceph.settings;
  pool ??= RadosPlace.open({ pool: name, user: "client.kiseki", conf }, "conformance");
  return pool.then((place) => new ObjectChunkStores(place, null));
}
chunkStoreConformance("rados", () => {
  const tenant = `${stores++}`;
  return { open: async () => (await radosStores()).of(tenant), destroy: () => {} };
});
test("many clients request chunks in rados concurrently, and each gets a response", async () => {
  const store = (await radosStores()).of("many");
  const asked = Array.from({ length: 1_000 }, () => store.exists(randomBytes(32)));
  expect(new Set(await Promise.all(asked))).toEqual(new Set([false]));
});
afterAll(async () => await (await pool)?.close());

/** Where a node keeps its chunks, as arguments of kiseki serve. */
const places: Readonly<Record<string, () => string[]>> = {
  s3: () => ["--chunks", `s3://${ceph.settings.S3_BUCKET}/site`, "--s3-endpoint", ceph.settings.S3_ENDPOINT],
  rados: () => ["--chunks", `rados://${ceph.settings.CEPH_POOL}/site`, "--ceph-conf", ceph.settings.CEPH_CONF, "--ceph-user", "kiseki"],
};

/** Direct access to the same stores, bypassing the node. */
const sites: Readonly<Record<string, () => Promise<ObjectPlace>>> = {
  s3: async () => s3Place("site"),
  rados: async () => {
    const place = await RadosPlace.open({ pool: ceph.settings.CEPH_POOL, user: "client.kiseki", conf: ceph.settings.CEPH_CONF }, "site");
    opened.push(place);
    return place;
  },
};

describe.each(Object.keys(places))("a node whose chunks are in %s", (kind) => {
  const start = async () => await TestNode.start({ args: places[kind]?.() ?? [], env: ceph.s3Environment });

  test("serves the written data, also after a restart; verify and gc use the store", async () => {
    await using node = await start();
    const source = tempDirectory("source-");
    for (const bytes of [100, 100_000, 5_000_000]) writeFileSync(join(source, `${bytes}`), randomBytes(bytes));
    {
      await using mount = await TestMount.mount(node);
      await runOk("cp", ["-r", source, join(mount.path, "copy")]);
      await mount.unmount();
    }
    await node.restart();
    {
      await using mount = await TestMount.mount(node);
      await runOk("diff", ["-r", source, join(mount.path, "copy")]);
      await mount.unmount();
    }
    await node.stop();
    const env = ceph.s3Environment;
    expect(await run(KISEKI, ["serve", "--data-dir", node.dataDir, "--verify"], { env })).toMatchObject({
      status: 0,
      stdout: expect.stringMatching(/, [1-9]\d* chunks, 0 damages, /),
    });
    expect(await run(KISEKI, ["gc", "--data-dir", node.dataDir, "--dry-run"], { env })).toMatchObject({
      status: 0,
      stdout: expect.stringMatching(/would free 0 chunks .* of [1-9]\d* chunks/),
    });

    // One extra chunk, one corrupt chunk and one missing chunk.
    const objects = (await sites[kind]?.())?.objects("t");
    if (objects === undefined) throw new Error(`no place in ${kind}`);
    const [corrupt, missing] = (await Array.fromAsync(pagesOfParts((part) => objectPages(objects, part)))).flat();
    if (corrupt === undefined || missing === undefined) throw new Error("the node has stored no chunks");
    const body = randomBytes(100_000);
    await objects.put("ab".repeat(32), body, trailerOf(body));
    await objects.put(corrupt.name, body, trailerOf(body.subarray(1)));
    await objects.delete(missing.name);
    const found = await run(KISEKI, ["serve", "--data-dir", node.dataDir, "--verify"], { env });
    expect([found.status, found.stdout]).toEqual([1, expect.stringContaining(", 2 damages, 1 chunks that nothing refers to")]);
    expect(found.stdout).toContain(`chunk ${corrupt.name} fails its checksum`);
    expect(found.stdout).toContain(`chunk ${missing.name} is missing`);
    expect((await run(KISEKI, ["gc", "--data-dir", node.dataDir], { env })).stdout).toContain("freed 1 chunk");
    expect(await objects.stat("ab".repeat(32))).toBeNull();
  });
});

test("S3 over TLS: a certificate of an unknown authority or for another host is refused, and a trusted one works", async () => {
  const { S3_BUCKET, S3_ENDPOINT } = ceph.settings;
  const [front, misnamed] = await Promise.all([tlsFront(S3_ENDPOINT, "127.0.0.1"), tlsFront(S3_ENDPOINT, "s3.example.com")]);
  const args = (url: string) => ["--chunks", `s3://${S3_BUCKET}/tls`, "--s3-endpoint", url, "--chunk-cache-max", "0"];
  const trusting = (caFile: string) => ({ ...ceph.s3Environment, NODE_EXTRA_CA_CERTS: caFile });
  for (const { url } of [front, misnamed]) {
    const serve = ["serve", "--data-dir", join(tempDirectory(), "data"), "--listen", "127.0.0.1:0", "--insecure-store", ...args(url)];
    expect(await run(KISEKI, serve, { env: trusting(misnamed.caFile) })).toMatchObject({
      status: 1,
      stderr: expect.stringMatching(/^kiseki: .*certificate .* is not trusted .*\n$/),
    });
  }
  expect([front.receivedBytes, misnamed.receivedBytes]).toEqual([0, 0]);
  await using node = await TestNode.start({ args: args(front.url), env: trusting(front.caFile) });
  const [source, content] = [join(tempDirectory("source-"), "file"), randomBytes(9_000_000)];
  writeFileSync(source, content);
  for (const program of ["cp", "cmp"]) {
    await using mount = await TestMount.mount(node);
    await runOk(program, [source, join(mount.path, "file")]);
    await mount.unmount();
  }
  expect(front.receivedBytes).toBeGreaterThan(content.length);
});

test("the binary takes its endpoint from AWS_ENDPOINT_URL and its keys from a profile's credential_process", async () => {
  const directory = tempDirectory("aws-");
  const { AWS_ACCESS_KEY_ID: AccessKeyId, AWS_SECRET_ACCESS_KEY: SecretAccessKey } = ceph.s3Environment;
  writeFileSync(join(directory, "keys"), JSON.stringify({ Version: 1, AccessKeyId, SecretAccessKey }));
  writeFileSync(join(directory, "config"), `[default]\ncredential_process = cat ${directory}/keys\n`);
  const env = {
    AWS_ENDPOINT_URL: ceph.settings.S3_ENDPOINT,
    AWS_CONFIG_FILE: join(directory, "config"),
    AWS_EC2_METADATA_DISABLED: "true",
  };
  await using _node = await TestNode.start({
    args: ["--chunks", `s3://${ceph.settings.S3_BUCKET}/profile`, "--s3-region", "us-east-1"],
    env,
  });
  expect(await s3Place("profile").mark()).toContain('"cluster"');
});

test("plain HTTP beyond loopback needs --insecure-store, at every start", async () => {
  // Not a loopback address, though Linux connects it to this host.
  const endpoint = ["--s3-endpoint", ceph.settings.S3_ENDPOINT.replace("127.0.0.1", "0.0.0.0")];
  const [bucket, env] = [`s3://${ceph.settings.S3_BUCKET}/plain`, { ...ceph.s3Environment, NO_PROXY: "0.0.0.0" }];
  await using node = await TestNode.start({ args: ["--chunks", bucket, ...endpoint, "--insecure-store"], env });
  await node.stop();
  const here = (...args: string[]) => run(KISEKI, [...args, "--data-dir", node.dataDir], { env });
  const refused = (status: number) => ({ status, stderr: expect.stringMatching(/^kiseki: .*not encrypted.*--insecure-store\n$/) });
  expect(await here("gc")).toMatchObject({ status: 0 });
  expect(await here("serve", "--listen", "127.0.0.1:0")).toMatchObject(refused(1));
  expect(await here("serve", ...endpoint)).toMatchObject(refused(2));
  expect(await here("backup", "--to", bucket, ...endpoint)).toMatchObject(refused(2));
});

test("a backup in S3 restores to the same tree; the next one is incremental, and old ones are pruned with their chunks", async () => {
  await using node = await TestNode.start();
  const env = ceph.s3Environment;
  const source = tempDirectory("source-");
  for (const bytes of [100, 100_000, 5_000_000]) writeFileSync(join(source, `${bytes}`), randomBytes(bytes));
  const credentials = await node.credentials("t");
  const place = [`s3://${ceph.settings.S3_BUCKET}/backups/a`, "--s3-endpoint", ceph.settings.S3_ENDPOINT];
  const backup = async () =>
    JSON.parse(await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", ...place, "--keep", "1", "--json"], { env }));
  {
    await using mount = await TestMount.mount(node);
    await runOk("cp", ["-r", source, join(mount.path, "copy")]);
    await runOk("bash", ["-c", "head -c 100000 /dev/urandom > gone; sync gone ."], { cwd: mount.path });
    const first = await backup();
    expect(first).toMatchObject({ damages: 0, kept: 1 });
    expect(first.newChunks).toBe(first.chunks);
    await runOk("bash", ["-c", "rm gone; head -c 100000 /dev/urandom > new; sync new ."], { cwd: mount.path });
    expect(await backup()).toMatchObject({ damages: 0, newChunks: 1, chunks: first.chunks, kept: 1 });
    await mount.unmount();
  }
  expect((await runOk(KISEKI, ["restore", "--from", ...place, "--list"], { env })).trim().split("\n")).toHaveLength(1);
  const dataDir = join(tempDirectory("elsewhere-"), "data");
  await runOk(KISEKI, ["restore", "--from", ...place, "--data-dir", dataDir, "--ca", node.dataDir], { env });
  await using restored = await TestNode.start({ dataDir });
  await using mount = await TestMount.mount({ addr: restored.addr, credentials: async () => credentials });
  await runOk("diff", ["-r", source, join(mount.path, "copy")]);
  expect((await runOk("ls", [mount.path])).trim()).toBe("copy\nnew");
  await mount.unmount();
});

async function radosPlace(name: string, namespace: string): Promise<ObjectPlace> {
  const place = await RadosPlace.open({ pool: name, user: "client.admin", conf: ceph.settings.CEPH_CONF }, namespace);
  opened.push(place);
  return place;
}

async function chunksIn(place: ObjectPlace, tenant: string): Promise<number> {
  return (await Array.fromAsync(pagesOfParts((part) => objectPages(place.objects(tenant), part)))).flat().length;
}

test.each(["rados", "s3"])(
  "in %s, concurrent placements of a tenant all agree, and a store without its token is not used",
  async (kind) => {
    const { CEPH_POOL, CEPH_CONF } = ceph.settings;
    const main = kind === "s3" ? s3Place("race") : await radosPlace(CEPH_POOL, "race");
    const wanted = Array.from({ length: 8 }, (_, i) => ({ store: { chunks: `rados://${CEPH_POOL}/race-${i}`, token: `${i}` } }));
    const records = await Promise.all(wanted.map((record) => proposeRecord(main, "t", record)));
    records.push(await proposeRecord(main, "t", { store: null }));
    expect(new Set(records.map(({ store }) => store?.token)).size).toBe(1);
    const file = join(tempDirectory("access-"), "stores.json");
    const found = new TenantPlaces(main, file, "cluster");
    expect(await found.of("t").catch(String)).toContain("has no access settings for");
    writeFileSync(file, JSON.stringify({ t: { cephConf: CEPH_CONF } }));
    expect(await found.of("t").catch(String)).toContain("is not the store that tenant t was placed in");
    await found.close();
  },
);

test("tenants in another pool and in a bucket stay there, on a single node and in the cluster that imports it", async () => {
  const { CEPH_CONF, CEPH_POOL, S3_BUCKET, S3_ENDPOINT } = ceph.settings;
  const env = ceph.s3Environment;
  const [etcd] = await Promise.all([TestEtcd.start(), runOk("ceph", ["-c", CEPH_CONF, "osd", "pool", "create", "second", "4"])]);
  // This user may not use the second pool.
  const access = ["--ceph-conf", CEPH_CONF, "--ceph-user", "kiseki"];
  const single = await TestNode.start({ args: ["--chunks", `rados://${CEPH_POOL}/alone`, ...access], env });
  const { dataDir } = single;
  const here = (...args: string[]) => run(KISEKI, [...args, "--data-dir", dataDir], { env });
  const inPool = ["--chunks", "rados://second/own", "--ceph-conf", CEPH_CONF];
  const inBucket = ["--chunks", `s3://${S3_BUCKET}/own`, "--s3-endpoint", S3_ENDPOINT];
  const source = join(tempDirectory("source-"), "file");
  writeFileSync(source, randomBytes(9_000_000));
  const use = async (addr: string, tenant: string, program: "cp" | "cmp"): Promise<void> => {
    await using mount = await TestMount.mount({ addr, credentials: () => single.credentials(tenant) }, { tenant });
    await runOk(program, [source, join(mount.path, "file")]);
    await mount.unmount();
  };
  const done = { status: 0, stderr: "" };
  const refused = { status: 1, stderr: expect.stringMatching(/^.*and cannot be moved.*\n$/) };

  expect(await here("tenant", "place", "pooled", ...inPool, "--ceph-user", "kiseki")).toMatchObject({ status: 1 });
  expect(await here("tenant", "place", "pooled", ...inPool)).toMatchObject(done);
  for (const tenant of ["pooled", "plain"]) {
    await use(single.addr, tenant, "cp");
    expect(await here("tenant", "place", tenant, ...inBucket)).toMatchObject(refused);
  }
  await single.stop();
  const second = await radosPlace("second", "own");
  expect([await chunksIn(second, "pooled"), await chunksIn(second, "plain")]).toEqual([3, 0]);
  const body = randomBytes(1_000);
  await second.objects("pooled").put("ab".repeat(32), body, trailerOf(body));
  expect((await here("serve", "--verify")).stdout).toContain("7 chunks, 0 damages, 1 chunks that");
  expect((await here("gc")).stdout).toContain("freed 1 chunk");

  const file = join(tempDirectory("cluster-"), "cluster.json");
  const init = [
    "cluster",
    "init",
    ...etcd.options,
    "--ca",
    join(dataDir, "pki"),
    "--chunks",
    `rados://${CEPH_POOL}/together`,
    ...access,
    "--out",
    file,
  ];
  await until(async () => (await run(KISEKI, init)).status === 0, "etcd to answer");
  const as = (name: string) => ["--cluster", file, "--node-id", name, ...access];
  expect(await here("cluster", "import", ...as("a"))).toMatchObject(done);
  await using a = await TestNode.start({ dataDir, args: as("a"), env });
  await using b = await TestNode.start({ args: as("b"), env });
  expect(await here("tenant", "place", "bucketed", ...inBucket)).toMatchObject(done);
  expect((await here("tenant", "place", "pooled")).stdout).toBe("pooled\trados://second/own\n");
  await use(a.addr, "bucketed", "cp");
  await until(async () => (await run(KISEKI, ["cluster", "status", "--cluster", file])).status === 0, "node b to have all");
  await runOk(KISEKI, ["cluster", "drain", "a", "--cluster", file]);
  await a.stop();
  for (const tenant of ["pooled", "bucketed"]) await use(b.addr, tenant, "cmp");
  const main = await radosPlace(CEPH_POOL, "together");
  expect(await Promise.all(["plain", "pooled", "bucketed"].map((tenant) => chunksIn(main, tenant)))).toEqual([3, 0, 0]);
  const onB = (...args: string[]) => runOk(KISEKI, [...args, "--cluster", file, "--data-dir", b.dataDir], { env });
  expect(JSON.parse(await onB("backup", "--to", tempDirectory("backup-"), "--json"))).toMatchObject({ chunks: 9, damages: 0 });
  expect(await onB("serve", "--verify")).toContain("9 chunks, 0 damages, 0 chunks that");

  await runOk(KISEKI, ["tenant", "shred", "pooled", "--data-addr", b.addr, "--ca", join(dataDir, "pki"), "--yes"]);
  await b.restart();
  await until(async () => !existsSync(join(b.dataDir, "tenants/pooled")), "the shredded tenant's data to go");
  expect(await chunksIn(second, "pooled")).toBe(0);
});

// The last one: it leaves Ceph without its S3 gateway.
test("a cluster's node counts store requests and cache hits; cluster status fails when the store is unreachable", async () => {
  const [port, keys] = [await freePort(), join(tempDirectory(), "credentials")];
  const lines = Object.entries(ceph.s3Environment).map(([name, value]) => `${name.toLowerCase()} = ${value}\n`);
  writeFileSync(keys, `[default]\n${lines.join("")}`, { mode: 0o600 });
  const cluster = await TestCluster.start({
    names: ["a"],
    init: ["--chunks", `s3://${ceph.settings.S3_BUCKET}/watched`, "--s3-endpoint", ceph.settings.S3_ENDPOINT],
    serve: () => ["--s3-endpoint", ceph.settings.S3_ENDPOINT, "--s3-credentials", keys, "--chunk-cache-max", "64M", "--http", String(port)],
  });
  const mount = await TestMount.mount(cluster, { args: ["-o", "cache_mode=bypass"] });
  await runOk("dd", ["if=/dev/urandom", `of=${mount.path}/file`, "bs=1M", "count=2", "conv=fsync"]);
  await until(async () => {
    await runOk("dd", [`if=${mount.path}/file`, "of=/dev/null", "bs=1M", "iflag=direct"]);
    return (sampleOf(await scrape(port), 'kiseki_node_chunk_cache_reads_total{result="hit"}') ?? 0) > 0;
  }, "a hit in the node's cache");
  await mount.unmount();
  const metrics = await scrape(port);
  expect(await run("promtool", ["check", "metrics"], { stdin: metrics })).toMatchObject({ status: 0, stdout: "", stderr: "" });
  expect(sampleOf(metrics, 'kiseki_node_chunk_cache_reads_total{result="miss"}')).toBeGreaterThan(0);
  for (const operation of ["put", "get"])
    expect(sampleOf(metrics, `kiseki_node_store_request_content_bytes_total{operation="${operation}"}`)).toBeGreaterThan(2 << 20);
  await cluster.untilHealthy();
  expect(await cluster.command("status")).toMatch(/up +reachable/);

  await ceph.kill("rgw");
  await until(async () => sampleOf(await scrape(port), "kiseki_node_store_up") === 0, "the node to miss its store");
  await until(async () => (await cluster.status())?.chunks.reachable === false, "the node to publish it");
  expect(await run(KISEKI, ["cluster", "status", "--cluster", cluster.file])).toMatchObject({
    status: 1,
    stdout: expect.stringMatching(/up +unreachable/),
    stderr: expect.stringContaining("the chunk store can't be reached from a: "),
  });
});
