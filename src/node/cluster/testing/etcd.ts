// @needs etcd
/** Gives tests an etcd of one member, which does not sync, and the file of a cluster on it. */

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { discard } from "#common/discard.ts";
import { makeCa } from "#common/pki/certificates.ts";
import { INSTANCE_ID_BYTES } from "#common/protocol/limits.ts";
import { until } from "#test/support/deadline.ts";
import { freePort } from "#test/support/free-port.ts";
import { type ClusterFile, etcdOf } from "../cluster-file.ts";

/** Starts etcd with the extra options `more`. It responds after some tenths of a second. */
export async function startEtcd(
  dataDir: string,
  more: readonly string[] = [],
  binary = "etcd",
): Promise<{ url: string; process: Bun.Subprocess }> {
  const [url, peer] = [`http://127.0.0.1:${await freePort()}`, `http://127.0.0.1:${await freePort()}`];
  const urls = ["--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer];
  const alone = ["--initial-advertise-peer-urls", peer, "--initial-cluster", `default=${peer}`, "--unsafe-no-fsync"];
  const process = Bun.spawn([binary, "--data-dir", dataDir, "--log-level", "error", ...urls, ...alone, ...more], {
    stdio: ["ignore", "ignore", "ignore"],
  });
  return { url, process };
}

/** A cluster file like that of `kiseki cluster init`, with chunks in a new directory below `directory`. Resolves when etcd responds. */
export async function testClusterFile(url: string, directory: string, replicas: number): Promise<ClusterFile> {
  const chunks = join(directory, "chunks");
  mkdirSync(chunks);
  const ca = await makeCa("test");
  const file: ClusterFile = {
    version: 1,
    cluster: "test",
    instance: "00".repeat(INSTANCE_ID_BYTES),
    etcd: { endpoints: [url] },
    chunks,
    replicas,
    // A stall of the test's process must not end the leases of its nodes.
    leaseSeconds: 10,
    ca,
  };
  const client = etcdOf(file);
  await until(
    () =>
      client.get("any").then(
        () => true,
        (error: unknown) => discard(error) ?? false,
      ),
    "etcd",
  );
  client.close();
  return file;
}
