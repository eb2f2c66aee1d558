/** The conformance suite on the etcd of Debian unstable, 3.5.30 or newer. The default run covers Debian 12's. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { EtcdClient } from "#node/cluster/etcd/client.ts";
import { debianRoot } from "../../../../scripts/debian/packages.ts";
import { cleanUp } from "../../../support/harness.ts";
import { etcdConformance } from "./conformance.ts";
import { startRealEtcd, versionOfBinary } from "./real.ts";

/** A watch is given up after 4 s without a response. */
const IDLE_MS = 10_000;

afterAll(cleanUp);

const root = await debianRoot({ suite: "sid", architecture: process.arch === "arm64" ? "arm64" : "amd64", packages: ["etcd-server"] });
const binary = join(root, "usr/bin/etcd");

etcdConformance("etcd", await versionOfBinary(binary), (quotaBytes) => startRealEtcd(quotaBytes, binary));

test("a watch of an idle etcd stays open", async () => {
  await using server = await startRealEtcd(2 ** 30, binary);
  const etcd = new EtcdClient({ endpoints: [server.url] });
  const { revision } = await etcd.txn([], [{ put: "a", value: "" }]);
  const { done, cancel } = etcd.watch("idle/", revision + 1, () => undefined);
  const ended = done.catch(() => undefined).then(() => "ended");
  expect(await Promise.race([ended, Bun.sleep(IDLE_MS).then(() => "open")])).toBe("open");
  cancel();
  etcd.close();
});
