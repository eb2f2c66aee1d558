/** The metadata engine with its log in a real etcd. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { EntryWriter } from "#node/metadata/journal/journal-entry.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { newMark } from "#node/metadata/tables/journal-mark.ts";
import { engineConformance } from "#node/metadata/testing/conformance.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { until } from "#test/support/deadline.ts";
import { EtcdClient } from "../etcd/client.ts";
import { EtcdQuota } from "../layout/etcd-quota.ts";
import { logKey, parseLogKey } from "../layout/key-layout.ts";
import { NodeLease } from "../membership/node-lease.ts";
import { ClusterState } from "../state/cluster-state.ts";
import { startEtcd } from "../testing/etcd.ts";
import { ParallelParts } from "./parallel-parts.ts";
import { ShardLog } from "./shard-log.ts";
import { ShardLogs } from "./shard-logs.ts";
import { BATCH_MAX_BYTES, TenantLog } from "./tenant-log.ts";

/** One for each test of the conformance suite. An etcd transaction holds at most 128 changes. */
const PREFIXES = Array.from({ length: 120 }, (_, i) => `test-${i}/`);
const START_TIMEOUT_MS = 30_000;

const directory = mkdtempSync(join(tmpdir(), "kiseki-etcd-"));
let server: Bun.Subprocess;
let etcd: EtcdClient;
let epoch = 0;
let used = 0;

beforeAll(async () => {
  const { url, process } = await startEtcd(join(directory, "etcd"));
  server = process;
  etcd = new EtcdClient({ endpoints: [url] });
  for (const deadline = performance.now() + START_TIMEOUT_MS; epoch === 0; await Bun.sleep(50)) {
    const owners = PREFIXES.map((prefix) => ({ put: `${prefix}owner/tenant`, value: "me" }));
    epoch = await etcd.txn([], owners).then(
      ({ revision }) => revision,
      () => 0,
    );
    if (performance.now() > deadline) throw new Error("etcd did not start");
  }
}, 2 * START_TIMEOUT_MS);
afterAll(async () => {
  etcd.close();
  server.kill("SIGKILL");
  await server.exited;
  rmSync(directory, { recursive: true });
});

const parallelParts = new ParallelParts();
const nothing = async (): Promise<void> => undefined;
const etcdQuota = { isFull: false, refused: () => undefined, require: () => undefined };

engineConformance("etcd", () => {
  const prefix = PREFIXES[used++] ?? "";
  const data = mkdtempSync(join(directory, "data-"));
  const log = new TenantLog({
    etcd,
    prefix,
    tenant: "tenant",
    epoch,
    head: null,
    isOwner: () => true,
    onLost: () => undefined,
    etcdQuota,
    parallelParts,
  });
  const state = new ClusterState(etcd, prefix, () => undefined);
  const logs = new ShardLogs({
    node: "me",
    state,
    reader: { follow: () => undefined, again: () => undefined, leave: () => undefined, catchUp: nothing },
    replicasOf: () => ["me"],
    follow: nothing,
    forgetSession: nothing,
    forget: nothing,
    logger: console,
  });
  for (const tenant of ["tenant", "tenant-2"]) logs.own(tenant, log);
  return {
    open: () => new SqliteEngine(data, { shared: logs }),
    destroy: () => {
      log.end();
      rmSync(data, { recursive: true });
    },
  };
});

test("reading or deleting a single key does not affect the keys after it", async () => {
  await etcd.txn(
    [],
    [
      { put: "k/a", value: "1" },
      { put: "k/b", value: "2" },
      { put: "k/c", value: "3" },
    ],
  );
  await etcd.txn([], [{ remove: "k/a" }]);
  expect(await etcd.get("k/a")).toBeNull();
  expect((await etcd.list("k/")).values.map(({ key }) => key)).toEqual(["k/b", "k/c"]);
  await etcd.txn([], [{ remove: "k/b", end: "k/c" }]);
  expect((await etcd.list("k/")).values.map(({ key }) => key)).toEqual(["k/c"]);
});

test("a former owner is fenced, and a transaction whose response is lost is applied once", async () => {
  const owner = "o/owner/t";
  const { revision } = await etcd.txn([], [{ put: owner, value: "first" }]);
  let lost = 0;
  const of = (at: number, head: string | null): TenantLog =>
    new TenantLog({
      etcd,
      prefix: "o/",
      tenant: "t",
      epoch: at,
      head,
      isOwner: () => true,
      onLost: () => lost++,
      etcdQuota,
      parallelParts,
    });
  const first = of(revision, null);
  first.push({ put: "x", value: "first" });
  await first.barrier();
  const next = await etcd.txn([], [{ put: owner, value: "second" }]);
  const second = of(next.revision, Buffer.from((await etcd.get("o/~head/t"))?.value ?? []).toString());
  second.push({ put: "x", value: "second" });
  await second.barrier();
  first.push({ put: "x", value: "late" });
  await first.barrier();
  expect([lost, first.ended, second.ended]).toEqual([1, true, false]);
  expect(Buffer.from((await etcd.get("o/x"))?.value ?? []).toString()).toBe("second");
});

test("queued changes of one key are all applied in order, although etcd accepts only one in a transaction", async () => {
  const { revision } = await etcd.txn([], [{ put: "twice/owner/t", value: "me" }]);
  const log = new TenantLog({
    etcd,
    prefix: "twice/",
    tenant: "t",
    epoch: revision,
    head: null,
    isOwner: () => true,
    onLost: nothing,
    etcdQuota,
    parallelParts,
  });
  const put = (name: string, value: string) => ({ put: `k/${name}`, value });
  log.push(put("a", "1"), put("a", "2"), put("b", "1"), { remove: "k/b" }, put("c", "1"), { remove: "k/c", end: "k/e" }, put("d", "3"));
  await log.barrier();
  const { values } = await etcd.list("twice/k/");
  expect(values.map(({ key, value }) => `${key}=${Buffer.from(value)}`)).toEqual(["twice/k/a=2", "twice/k/d=3"]);
});

test("watches move from an unresponsive member to another one", async () => {
  const { promise, resolve } = Promise.withResolvers<void>();
  const watch = etcd.watch("w/", 0, () => resolve());
  const ended = watch.done.then(
    () => true,
    () => true,
  );
  await promise;
  server.kill("SIGSTOP");
  try {
    expect(await ended).toBe(true);
  } finally {
    server.kill("SIGCONT");
  }
});

test("changes that were outstanding when a watch broke are fetched again", async () => {
  const asked: number[] = [];
  const { promise, resolve } = Promise.withResolvers<void>();
  const key = { key: "p/a", value: new Uint8Array(0), modRevision: 7, lease: 0n, deleted: false };
  const state = new ClusterState(
    {
      list: async () => ({ revision: 5, values: [] }),
      watch: (_prefix, from, onResponse) => {
        asked.push(from);
        // Like etcd's response to a watcher that is far behind: the current revision, with only the first of the changes.
        if (asked.length === 1) onResponse({ revision: 5_000, id: 1, canceled: false, compacted: false, fragment: false, events: [key] });
        else resolve();
        return { done: Promise.resolve(), cancel: () => undefined };
      },
    },
    "p/",
    () => undefined,
  );
  await state.start();
  await promise;
  await state.stop();
  expect(asked.slice(0, 2)).toEqual([6, 8]);
});

test("the next owner's entry with the same number does not hide that this node's entry was refused", async () => {
  // This owner has an earlier epoch, so etcd refuses all its writes.
  const lost = Promise.withResolvers<void>();
  const owner = new TenantLog({
    etcd,
    prefix: "r/",
    tenant: "t",
    epoch: 1,
    head: null,
    isOwner: () => true,
    onLost: () => lost.resolve(),
    etcdQuota,
    parallelParts,
  });
  const log = new ShardLog("t", "n", newMark(), () => undefined);
  log.own(owner);
  const entries = new EntryWriter(log.mark);
  entries.add({ session: new Uint8Array(16), delta: makeDelta(1), seq: 5, previousSeq: 4, syncedSeq: 4, timeMs: 1 });
  log.append(entries, 5);
  await lost.promise;
  log.received({ tenant: "t", namespace: "n", seq: 5, part: 0, parts: 1 }, Buffer.from("another delta"));
  log.disown();
  // The database must not commit the refused entry.
  expect(() => log.unsettled).toThrow("another node");
  log.close();
  expect(log.unsettled).toBeNull();
});

test("at etcd's quota, compaction frees the history; if that is not enough, queued changes fail until there is space", async () => {
  const { url, process } = await startEtcd(join(directory, "small"), ["--quota-backend-bytes", String(4 * 1024 * 1024)]);
  const small = new EtcdClient({ endpoints: [url] });
  const spacious = new EtcdQuota({ etcd: small, probeKey: "probe", isMaker: () => true, logger: console });
  const value = new Uint8Array(64 * 1024);
  try {
    let epoch = 0;
    for (const deadline = performance.now() + START_TIMEOUT_MS; epoch === 0 && performance.now() < deadline; await Bun.sleep(50))
      epoch = (await small.txn([], [{ put: "owner/t", value: "me" }]).catch(() => null))?.revision ?? 0;
    const options = {
      etcd: small,
      prefix: "",
      tenant: "t",
      epoch,
      isOwner: () => true,
      onLost: () => undefined,
      etcdQuota: spacious,
      parallelParts,
    };
    const log = new TenantLog({ ...options, head: null });
    // Twice the quota, unless old entries are discarded.
    for (let i = 0; i < 128; i++) {
      log.push({ put: "x", value });
      await log.barrier();
    }
    expect([spacious.isFull, log.ended]).toEqual([false, false]);
    for (let i = 0; !log.ended; i++) {
      log.push({ put: `y/${i}`, value });
      await log.barrier();
    }
    expect(() => spacious.require()).toThrow("quota");
    const next = new TenantLog({ ...options, head: Buffer.from((await small.get("~head/t"))?.value ?? []).toString() });
    expect(() => next.push({ put: "x", value })).toThrow("quota");
    next.push({ remove: "x" });
    expect(next.barrier()).toBeNull();
    await small.txn([], [{ remove: "y/", end: "y0" }]);
    await until(() => !spacious.isFull);
    next.push({ put: "z", value });
    await next.barrier();
    expect([await small.get("x"), (await small.get("z"))?.value.length, next.ended]).toEqual([null, value.length, false]);
  } finally {
    spacious.stop();
    small.close();
    process.kill("SIGKILL");
    await process.exited;
  }
});

test("a node that starts a new lease releases all keys of the previous one", async () => {
  const lease = new NodeLease(etcd, 60, "l/any", () => undefined);
  await lease.begin();
  const before = lease.id;
  await etcd.txn([], [{ put: "l/owner", value: "me", lease: before }]);
  expect((await etcd.get("l/owner"))?.lease).toBe(before);
  await lease.begin();
  expect(lease.id).not.toBe(before);
  await until(async () => (await etcd.get("l/owner")) === null, "the key to go");
  expect(lease.isValid).toBe(true);
  await lease.stop();
});

test("a large delta is read back from etcd, where its parts are sorted by key", () => {
  const log = new ShardLog("t", "n", newMark(), () => undefined);
  const entries = new EntryWriter(log.mark);
  const value = crypto.getRandomValues(new Uint8Array(60 * 1024));
  const puts = Array.from({ length: 13 }, (_, i) => ({ key: new Uint8Array(9).fill(i), link: 0, chunks: [], value }));
  entries.add({ session: new Uint8Array(16), delta: makeDelta(1, { puts }), seq: 1, previousSeq: 0, syncedSeq: 0, timeMs: 1 });
  const parts = Math.ceil(entries.bytes.length / BATCH_MAX_BYTES);
  expect(parts).toBeGreaterThan(10);
  const keys = Array.from({ length: parts }, (_, part) => logKey({ tenant: "t", namespace: "n", seq: 1, part, parts }));
  // A dead owner has left the first part of another entry with the same number.
  log.received({ tenant: "t", namespace: "n", seq: 1, part: 0, parts: 20 }, new Uint8Array(8));
  for (const key of keys.sort()) {
    const { part } = parseLogKey(key);
    log.received(parseLogKey(key), entries.bytes.subarray(part * BATCH_MAX_BYTES, (part + 1) * BATCH_MAX_BYTES));
  }
  expect(log.entriesAfter(0).map(({ seq, delta }) => [seq, delta.puts.length])).toEqual([[1, 13]]);
});

test("a new owner avoids the keys of leftover parts, with which a replica of 0.9.0 would complete its entry", async () => {
  const prefix = "leftover/";
  const { revision: epoch } = await etcd.txn([], [{ put: `${prefix}owner/t`, value: "me" }]);
  const mark = newMark();
  const [log, replica] = [new ShardLog("t", "n", mark, () => undefined), new ShardLog("t", "n", mark, () => undefined)];
  const entries = new EntryWriter(mark);
  const value = crypto.getRandomValues(new Uint8Array(60 * 1024));
  const puts = Array.from({ length: 13 }, (_, i) => ({ key: new Uint8Array(9).fill(i), link: 0, chunks: [], value }));
  entries.add({ session: new Uint8Array(16), delta: makeDelta(1, { puts }), seq: 1, previousSeq: 0, syncedSeq: 0, timeMs: 1 });
  const parts = Math.ceil(entries.bytes.length / BATCH_MAX_BYTES);
  // The dead owner has stored all leading parts of another entry, whose number and size are the same.
  for (let part = 0; part < parts - 1; part++)
    for (const each of [log, replica]) each.received({ tenant: "t", namespace: "n", seq: 1, part, parts }, new Uint8Array(BATCH_MAX_BYTES));
  const onLost = () => undefined;
  log.own(new TenantLog({ etcd, prefix, tenant: "t", epoch, head: null, isOwner: () => true, onLost, etcdQuota, parallelParts }));
  log.append(entries, 1);
  await log.sync();
  // Earlier releases take a listing in the order of its keys.
  for (const { key, value: part } of (await etcd.list(`${prefix}~log/`)).values)
    replica.received(parseLogKey(key.slice(prefix.length)), part);
  expect(replica.entriesAfter(0).map(({ seq, delta }) => [seq, delta.puts.length])).toEqual([[1, 13]]);
});
