/** A node reads a log of any size from a real etcd, over a link with a long round trip or a low rate. */
import { afterAll, expect, spyOn, test } from "bun:test";
import { once } from "node:events";
import { createServer } from "node:http2";
import type { AddressInfo } from "node:net";
import { until } from "#test/support/deadline.ts";
import { DelayRelay } from "#test/support/node/delay-relay.ts";
import { cleanUp, tempDirectory } from "#test/support/resources.ts";
import { startEtcd } from "../testing/etcd.ts";
import { EtcdClient } from "./client.ts";
import * as grpc from "./grpc.ts";

const PART_BYTES = 64 * 1024;
/** At this rate, the parts below take longer than a call's timeout of 2 s, and than the 4 s after which a silent watch ends. */
const SLOW_BYTES_PER_SECOND = 200_000;
const SLOW_PARTS = 16;

const server = await startEtcd(tempDirectory("etcd-"));
const direct = new EtcdClient({ endpoints: [server.url] });
await until(async () => (await direct.get("any").catch(() => undefined)) === null, "etcd");
afterAll(async () => {
  direct.close();
  server.process.kill("SIGKILL");
  await server.process.exited;
  await cleanUp();
});

const keysBelow = (prefix: string, count: number): string[] => Array.from({ length: count }, (_, i) => `${prefix}${1_000 + i}`);

async function putAll(keys: readonly string[], bytes: number): Promise<number> {
  let revision = 0;
  for (const put of keys) ({ revision } = await direct.txn([], [{ put, value: new Uint8Array(bytes) }]));
  return revision;
}

async function overSlowLink(): Promise<{ etcd: EtcdClient; relay: DelayRelay } & Disposable> {
  const relay = await DelayRelay.open(new URL(server.url).host);
  relay.bytesPerSecond = SLOW_BYTES_PER_SECOND;
  const etcd = new EtcdClient({ endpoints: [`http://${relay.addr}`] });
  return { etcd, relay, [Symbol.dispose]: () => etcd.close() };
}

test("a connection lets etcd send megabytes in one round trip", async () => {
  const peer = createServer().listen(0, "127.0.0.1");
  await once(peer, "listening");
  const connection = new grpc.GrpcConnection(`http://127.0.0.1:${(peer.address() as AddressInfo).port}`);
  const [session] = await once(peer, "session");
  try {
    await until(() => session.state.remoteWindowSize >= 4 * 1024 * 1024, "the connection's window to grow");
    expect(session.remoteSettings.initialWindowSize).toBe(4 * 1024 * 1024);
  } finally {
    connection.close();
    peer.close();
  }
});

test.concurrent("[CLUSTER-2] a page of a log that outlasts its timeout is read once, and other calls do not wait for it", async () => {
  const keys = keysBelow("listed/", SLOW_PARTS);
  await putAll(keys, PART_BYTES);
  using link = await overSlowLink();
  const listing = link.etcd.list("listed/", { isLog: true });
  await until(() => link.relay.carriedBytes > SLOW_PARTS * PART_BYTES, "etcd to send the page");
  expect(await Promise.race([listing, link.etcd.get("any")])).toBeNull();
  expect((await listing).values.map(({ key }) => key)).toEqual(keys);
  expect(link.relay.carriedBytes).toBeLessThan(1.1 * SLOW_PARTS * PART_BYTES);
});

test.concurrent("any other page that outlasts its timeout is read once, although a call waits behind it", async () => {
  const keys = keysBelow("state/", SLOW_PARTS);
  await putAll(keys, PART_BYTES);
  using link = await overSlowLink();
  const listing = link.etcd.list("state/");
  await until(() => link.relay.carriedBytes > SLOW_PARTS * PART_BYTES, "etcd to send the page");
  expect(await link.etcd.get("any")).toBeNull();
  expect((await listing).values.map(({ key }) => key)).toEqual(keys);
  expect(link.relay.carriedBytes).toBeLessThan(1.1 * SLOW_PARTS * PART_BYTES);
});

test.concurrent("a watch goes on while a large response arrives", async () => {
  const keys = keysBelow("watched/", SLOW_PARTS);
  const last = await putAll(keys, PART_BYTES);
  const first = (await direct.get(keys[0]))?.modRevision ?? last;
  using link = await overSlowLink();
  const seen: string[] = [];
  const watch = link.etcd.watch("watched/", first, ({ events }) => {
    for (const { key } of events) seen.push(key);
    if (seen.length === keys.length) watch.cancel();
  });
  await Promise.allSettled([watch.done]);
  expect(seen).toEqual(keys);
});

test("a listing of a log outlasts etcd's history, and has exactly the entries of its revision", async () => {
  const keys = [...keysBelow("long/a/", 2), ...keysBelow("long/b/", 300)];
  const revision = await putAll(keys, 1);
  // After the first page of keys, the log grows by more than a page, and etcd discards the listing's revision.
  const { callOnce } = grpc;
  using _spy = spyOn(grpc, "callOnce").mockImplementationOnce(async (...call) => {
    const page = await callOnce(...call);
    await direct.compact(await putAll(keysBelow("long/a/2", 300), 1));
    return page;
  });
  const listed = await direct.list("long/", { isLog: true });
  expect({ revision: listed.revision, keys: listed.values.map(({ key }) => key) }).toEqual({ revision, keys });
});
