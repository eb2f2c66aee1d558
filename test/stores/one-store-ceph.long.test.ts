/** The cluster's mark in a real Ceph pool. one-store.test.ts has the races and crashes. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { newDirectory, refused, Site, serveOnce } from "../recovery/site.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, tempDirectory } from "../support/harness.ts";
import { TestCeph } from "../support/stores/ceph.ts";

afterAll(cleanUp);

test("[CLUSTER-19, CLUSTER-21] nodes share one mark in Ceph and refuse a place without it, and init warns of a Ceph that is down", async () => {
  const { CEPH_POOL, CEPH_CONF } = (await TestCeph.start(["mon", "osd"])).settings;
  const chunks = `rados://${CEPH_POOL}/own`;
  const site = await Site.create(["--ceph-conf", CEPH_CONF, "--lease", "10s"], chunks);
  await Promise.all(["a", "b"].map((name) => site.start(name)));

  const [otherFile, deadConf, out] = ["other.json", "ceph.conf", "new.json"].map((name) => join(tempDirectory("cluster-"), name));
  writeFileSync(otherFile, readFileSync(site.file, "utf8").replace(chunks, `rados://${CEPH_POOL}/other`), { mode: 0o600 });
  const dataDir = newDirectory();
  expect(await serveOnce(dataDir, ["--cluster", otherFile, "--node-id", "c"])).toMatchObject(refused("it lacks the cluster's mark"));
  await site.start("c", dataDir);

  writeFileSync(deadConf, readFileSync(CEPH_CONF, "utf8").replace(/^\s*mon.host.*$/m, `mon host = v2:127.0.0.1:${await freePort()}`));
  const init = ["cluster", "init", "--etcd", site.etcd.url, "--chunks", chunks, "--ceph-conf", deadConf, "--out", out];
  expect(await run(KISEKI, init)).toMatchObject({ status: 0, stderr: expect.stringContaining(`${chunks} can't be reached`) });
}, 900_000);
