/** Recoveries that need several disks, or begin with an earlier release. */
import { afterAll, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp } from "../support/harness.ts";
import { textOrEmpty } from "../support/live-files.ts";
import { releaseBinary } from "../support/releases.ts";
import { inMount, newDirectory, refused, Site, SUMS, serveOnce, writeFiles } from "./site.ts";

afterAll(cleanUp);

const OLD_BINARY = await releaseBinary("49f8500");

test("[BACKUP-9] if no disk has every tenant, a recovery names the missing ones, and merges several disks", async () => {
  const site = await Site.create(["--replicas", "1"]);
  const [a, b] = await Promise.all([site.start("a"), site.start("b")]);
  // The ranking by name puts these on different nodes.
  const tenants = [await a.credentials("t"), await a.credentials("v")];
  const sums = await Promise.all(tenants.map((credentials) => inMount(site.addr, credentials, `${writeFiles("f", 1)}; ${SUMS}`)));
  await until(() => textOrEmpty(join(a.dataDir, "catalog.json")).match(/"isWritten":true/g)?.length === 2, "the catalog");
  expect(await site.recover("--from", b.dataDir)).toMatchObject(refused("is running; stop all nodes first"));
  await site.kill();
  await site.etcd.replace(null);
  const partial = await site.recover("--from", a.dataDir);
  expect([partial, readdirSync(partial.dataDir)]).toMatchObject([refused("no disk has namespace"), []]);
  const recovered = await site.recover("--from", a.dataDir, "--from", b.dataDir);
  await site.start("a", recovered.dataDir);
  for (const [i, credentials] of tenants.entries()) expect(await inMount(site.addr, credentials, SUMS)).toBe(sums[i] as string);
  await site.kill();
});

test("a cluster of an earlier release refuses an empty etcd, and upgrades on its own etcd with no step", async () => {
  const site = await Site.create();
  const a = await site.start("a", newDirectory(), [], OLD_BINARY);
  const credentials = await a.credentials("t");
  const sums = await inMount(site.addr, credentials, `${writeFiles("f", 2)}; ${SUMS}`);
  await a.stop();
  const snapshot = await site.etcd.snapshot();
  await site.etcd.replace(null);
  expect(await serveOnce(a.dataDir, site.as("a"))).toMatchObject(refused("it is empty, and"));
  expect(await serveOnce(newDirectory(), site.as("b"))).toMatchObject(refused("is in use by other metadata"));
  await site.etcd.replace(snapshot);
  await site.start("a", a.dataDir);
  await site.untilHealthy();
  expect(await inMount(site.addr, credentials, SUMS)).toBe(sums);
  await site.untilRecorded();
  await site.kill();
});
