/** A Ceph or an etcd that would be reached without authentication or encryption is refused, unless the operator opts out. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, tempDirectory } from "../support/harness.ts";
import { TestCeph } from "../support/stores/ceph.ts";

afterAll(cleanUp);

const NO_AUTH = ["cluster", "service", "client"].map((side) => `auth ${side} required = none\n`).join("");

test.each(["crc mode", "no authentication", "msgr1"])("a Ceph that offers only %s is refused in one line", async (flaw) => {
  const ceph = await TestCeph.start(["mon"]);
  const { CEPH_CONF } = ceph.settings;
  await ceph.kill("mon");
  let conf = readFileSync(CEPH_CONF, "utf8");
  if (flaw === "msgr1") {
    conf = conf.replace(/v2:[^,]*,/, "");
    // The monitor is recreated with that address.
    await runOk("find", [join(ceph.directory, "mon"), "-mindepth", "1", "-delete"]);
  } else conf = conf.replaceAll("mode = secure", "mode = crc");
  writeFileSync(CEPH_CONF, flaw === "no authentication" ? conf.replace("[global]\n", `[global]\n${NO_AUTH}`) : conf);
  await ceph.resume("mon");
  const store = ["--chunks", "rados://absent", "--ceph-conf", CEPH_CONF];
  const serve = ["serve", "--data-dir", join(tempDirectory(), "data"), "--listen", "127.0.0.1:0", ...store];
  expect(await run(KISEKI, serve)).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^kiseki: .*must offer cephx and msgr2's secure mode, unless --insecure-store is given\n$/),
  });
  // It has connected, and learned that there is no such pool.
  expect((await run(KISEKI, [...serve, "--insecure-store"])).stderr).toContain("rados_ioctx_create absent: no such");
  await ceph.kill("mon");
});

test("cluster init refuses plain HTTP to etcd beyond loopback", async () => {
  const directory = tempDirectory();
  const init = ["cluster", "init", "--etcd", "http://0.0.0.0:1", "--chunks", directory, "--out", join(directory, "cluster.json")];
  expect(await run(KISEKI, init)).toMatchObject({ status: 2, stderr: expect.stringMatching(/^kiseki: .*--insecure-etcd\n$/) });
  expect(await run(KISEKI, [...init, "--insecure-etcd"])).toMatchObject({ status: 3 });
});
