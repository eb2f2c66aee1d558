/** Recoveries that need several disks, or begin with the data of an earlier release. */

import { afterAll, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { Fixture } from "../fixtures/fixture.ts";
import { until } from "../support/deadline.ts";
import { cleanUp } from "../support/harness.ts";
import { textOrEmpty } from "../support/live-files.ts";
import { inMount, newDirectory, refused, Site, SUMS, serveOnce, writeFiles } from "./site.ts";

afterAll(cleanUp);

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

test("a cluster of 49f8500 refuses an empty etcd", async () => {
  const fixture = await Fixture.unpack("49f8500-cluster");
  const file = await fixture.startEtcd("empty");
  const as = (name: string): string[] => ["--cluster", file, "--node-id", name];
  expect(await serveOnce(fixture.path("a"), as("a"))).toMatchObject(refused("it is empty, and"));
  expect(await serveOnce(newDirectory(), as("d"))).toMatchObject(refused("is in use by other metadata"));
});
