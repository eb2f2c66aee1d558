import { afterEach, beforeEach, describe, expect, spyOn, test } from "bun:test";
import { readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { issueNode } from "#common/pki/certificates.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { LEASE_MS } from "#common/protocol/limits.ts";
import type { Put } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, inodePrefix, orphanKey, regionKey, regionPrefix } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { DORMANT_AFTER_MS } from "#node/coherence/sessions/sessions.ts";
import { GarbageCollector } from "#node/maintenance/gc.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { randomSessionId, silentLogger, TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { SqliteEngine } from "./metadata/sqlite/engine.ts";

const NS = "default";
const WANT = { lease: true, region0MaxBytes: 0 };
const NOTHING = { lease: false, region0MaxBytes: 0 };
const hash = (n: number) => new Uint8Array(16).fill(n);
const value = (text: string) => new TextEncoder().encode(text);
const put = (key: Uint8Array, text = "x", link = 0, chunks: Uint8Array[] = []): Put => ({ key, link, chunks, value: value(text) });
const chunkId = (n: number) => new Uint8Array(32).fill(n);
const sealed = (length: number) => new Uint8Array(length).fill(9);

let node: TestNode;
beforeEach(async () => {
  node = await TestNode.start();
});
afterEach(() => node.stop());

let lastId = 0;
const commit = async (client: NodeClient, parts: Parameters<typeof makeDelta>[1]) =>
  (await client.call("commit", { ns: NS, delta: makeDelta(++lastId, parts) })).response;

describe("operations", () => {
  test("a new tenant has the namespace default, and others can be created and deleted", async () => {
    const client = await node.client("acme");
    const names = async () => (await client.call("namespaceList", {})).response.names;
    expect(await names()).toEqual(["default"]);
    await client.call("namespaceCreate", { name: "second" });
    await expect(client.call("namespaceCreate", { name: "second" })).rejects.toMatchObject({ code: "exists" });
    await client.call("commit", { ns: "second", delta: makeDelta(1, { puts: [put(dentryKey(1, hash(1)), "entry", 5)] }) });
    await expect(client.call("namespaceDelete", { name: "second", force: false })).rejects.toMatchObject({ code: "not_empty" });
    await client.call("namespaceDelete", { name: "second", force: true });
    await expect(client.call("namespaceDelete", { name: "second", force: true })).rejects.toMatchObject({ code: "not_found" });
    expect(await names()).toEqual(["default"]);
    await client.call("namespaceDelete", { name: "default", force: false });
    await node.restart();
    expect(await names()).toEqual([]);
  });

  test("a namespace that was renamed is not deleted by its former name", async () => {
    const client = await node.client("acme");
    const renamed = { version: 1, names: [{ ns: "default", name: "pictures" }], mac: new Uint8Array(32) };
    await client.call("namespaceRename", { renamed });
    const gone = { code: "not_found" };
    await expect(client.call("namespaceDelete", { name: "default", force: true })).rejects.toMatchObject(gone);
    await expect(client.call("namespaceRetire", { name: "default", keepSeconds: 60 })).rejects.toMatchObject(gone);
    expect((await client.call("namespaceList", {})).response.names).toEqual(["default"]);
    await client.call("namespaceDelete", { name: "pictures", force: true });
    expect((await client.call("namespaceList", {})).response.names).toEqual([]);
  });

  test("the chunks of a namespace are in use at every moment of its retirement and revival", async () => {
    const client = await node.client("acme");
    await client.call("chunkPut", { id: chunkId(1) }, { body: [sealed(100)] });
    await commit(client, { puts: [put(regionKey(5, 0), "x", 0, [chunkId(1)])] });
    const tenant = await node.node.tenant("acme");
    for (const [method, move] of Object.entries({
      retire: () => tenant.retireNamespace(NS, 60),
      revive: () => tenant.reviveNamespace(NS),
    })) {
      const begun = Promise.withResolvers<void>();
      const original = SqliteEngine.prototype[method];
      using _spy = spyOn(SqliteEngine.prototype, method).mockImplementation(function (...args) {
        begun.resolve();
        return original.apply(this, args);
      });
      const moved = move();
      await begun.promise;
      expect([tenant.names(), tenant.retired()]).toEqual([[], []]);
      expect((await tenant.references([chunkId(1)], 0)).referenced.size).toBe(1);
      await moved;
    }
  });

  test("exactly one of several concurrent creates or deletes of a namespace succeeds", async () => {
    const clients = [await node.client("acme"), await node.client("acme")];
    const outcomes = async (ask: (client: NodeClient) => Promise<unknown>) =>
      (await Promise.allSettled([...clients, ...clients].map(ask))).filter(({ status }) => status === "fulfilled").length;
    for (let round = 0; round < 3; round++) {
      expect(await outcomes((client) => client.call("namespaceCreate", { name: "one" }))).toBe(1);
      expect(await outcomes((client) => client.call("namespaceDelete", { name: "one", force: true }))).toBe(1);
    }
  });

  test("a create is found by lookup, list, inode, get and range", async () => {
    const client = await node.client("acme");
    const { first, count } = (await client.call("inoGrant", { ns: NS, count: 100 })).response;
    expect([first, count]).toEqual([2, 100]);
    const key = dentryKey(1, hash(1));
    const result = await commit(client, {
      checks: [{ kind: "absent", key }],
      puts: [put(key, "name", first), put(inodeKey(first), "attr"), put(regionKey(first, 0), "small")],
      bumps: [{ ino: 1, links: 0, entries: 1, mtimeSec: 5, mtimeNsec: 6 }],
      leases: [first],
    });
    expect(result).toMatchObject({ ok: true, leased: [first], counters: [{ entries: 1, mtimeSec: 5, mtimeNsec: 6, bumps: 1 }] });
    const found = (await client.call("lookup", { ns: NS, key, want: { lease: true, region0MaxBytes: 5 }, leaseParent: true })).response;
    expect(found).toMatchObject({ parentLeased: true, dentry: { link: first }, inode: { ino: first, leased: true } });
    expect(found.inode?.region0?.value).toEqual(value("small"));
    const listed = (
      await client.call("list", { ns: NS, dir: 1, after: new Uint8Array(0), limit: 10, inodes: true, want: NOTHING, leaseDir: false })
    ).response;
    expect(listed).toMatchObject({ more: false, dirLeased: false, counters: { entries: 1 }, entries: [{ inode: { leased: false } }] });
    expect((await client.call("inode", { ns: NS, ino: first, want: NOTHING })).response.inode.attr?.value).toEqual(value("attr"));
    const range = (await client.call("range", { ns: NS, from: inodePrefix(first), to: new Uint8Array(0), limit: 10 })).response;
    expect(range).toMatchObject({ more: false, records: { length: 3 } });
    expect((await client.call("statfs", { ns: NS })).response).toMatchObject({ inodes: 1 });
    await client.call("sync", { ns: NS });
  });

  test("key epochs are never overwritten", async () => {
    const client = await node.client("acme");
    await client.call("keyPut", { epoch: 1, wrapped: value("one") });
    await expect(client.call("keyPut", { epoch: 1, wrapped: value("other") })).rejects.toMatchObject({ code: "exists" });
    await client.call("keyPut", { epoch: 2, wrapped: value("two") });
    await node.restart();
    expect((await client.call("keyList", {})).response.keys).toEqual([
      { epoch: 1, wrapped: value("one") },
      { epoch: 2, wrapped: value("two") },
    ]);
  });

  test("a delta may only reference chunks that exist", async () => {
    const client = await node.client("acme");
    const delta = { puts: [put(regionKey(5, 0), "x", 0, [chunkId(1)])] };
    await expect(commit(client, delta)).rejects.toMatchObject({ code: "missing_chunk" });
    expect((await client.call("chunkPut", { id: chunkId(1) }, { body: [sealed(1_000)] })).response).toMatchObject({ existed: false });
    expect(await commit(client, delta)).toMatchObject({ ok: true });
    const { response, body } = await client.call("chunkGet", { id: chunkId(1), offset: 900, length: 500 });
    expect(response.totalBytes).toBe(1_000);
    expect(body).toEqual(sealed(100));
  });

  test("only the node's user can access the data directory and its files", () => {
    expect(statSync(node.dataDir).mode & 0o777).toBe(0o700);
    for (const name of ["ca.key", "node.key"]) expect(statSync(join(node.dataDir, "pki", name)).mode & 0o777).toBe(0o600);
  });
});

describe("unreferenced chunks", () => {
  const GRACE_MS = 50;
  const commitOther = (client: NodeClient, n: number, parts: Parameters<typeof makeDelta>[1]) =>
    client.call("commit", { ns: "other", delta: makeDelta(n, parts) });
  const putChunks = async (client: NodeClient, numbers: number[]) => {
    for (const n of numbers) await client.call("chunkPut", { id: chunkId(n) }, { body: [sealed(100)] });
  };
  /** Which of chunks 1 to 6 exist. */
  const present = async (client: NodeClient) => {
    const stored: number[] = [];
    for (const n of [1, 2, 3, 4, 5, 6]) {
      const isPresent = await client.call("chunkGet", { id: chunkId(n), offset: 0, length: 10 }).then(
        () => true,
        (error: unknown) => !(error instanceof NodeError && error.code === "not_found"),
      );
      if (isPresent) stored.push(n);
    }
    return stored;
  };
  /** Runs garbage collection after GRACE_MS. The node's own collector stops, because it would take the candidates for a moment. */
  const collect = async (graceMs = GRACE_MS) => {
    await node.node.maintenance.collector.stop();
    await Bun.sleep(2 * GRACE_MS);
    const tenants = new Map([["acme", await node.node.tenant("acme")]]);
    return await new GarbageCollector(tenants, graceMs, null, { info: () => undefined, error: () => undefined }).collect(graceMs);
  };

  test("[SPACE-1] are deleted after the grace period, and referenced chunks stay", async () => {
    const client = await node.client("acme");
    await client.call("namespaceCreate", { name: "other" });
    await putChunks(client, [1, 2, 3, 4]);
    await commit(client, { puts: [put(regionKey(5, 0), "x", 0, [chunkId(1), chunkId(2)])] });
    await commitOther(client, 1, { puts: [put(regionKey(5, 0), "x", 0, [chunkId(3), chunkId(2)])] });
    expect(await collect()).toBe(0);
    await commit(client, { deletePrefixes: [inodePrefix(5)] });
    expect(await collect(60_000)).toBe(0);
    expect(await collect()).toBe(1);
    // Chunk 4 is uploaded, and its commit may still arrive.
    expect(await present(client)).toEqual([2, 3, 4]);
    // A delta cannot reference a collected chunk.
    await expect(commit(client, { puts: [put(regionKey(6, 0), "x", 0, [chunkId(1)])] })).rejects.toMatchObject({ code: "missing_chunk" });
    await client.call("chunkRelease", { ids: [chunkId(4)] });
    expect(await collect()).toBe(1);
    expect(await present(client)).toEqual([2, 3]);
  });

  test("[SPACE-2] are held until the session has committed them as often as it put them, even if another session referenced them meanwhile", async () => {
    const [a, b] = [await node.client("acme"), await node.client("acme")];
    await putChunks(a, [1, 1, 2]);
    await putChunks(b, [2]);
    await commit(a, { puts: [put(regionKey(5, 0), "x", 0, [chunkId(1), chunkId(2)])] });
    await commit(a, { deletePrefixes: [inodePrefix(5)] });
    expect(await collect()).toBe(0);
    expect(await present(a)).toEqual([1, 2]);
    // Rewriting a record with the same chunks does not release the session's hold on them.
    await commit(a, { puts: [put(regionKey(6, 0), "x", 0, [chunkId(1)])] });
    await putChunks(a, [1]);
    await commit(a, { puts: [put(regionKey(6, 0), "y", 0, [chunkId(1)])] });
    await commit(a, { deletePrefixes: [inodePrefix(6)] });
    await commit(b, { puts: [put(regionKey(7, 0), "x", 0, [chunkId(2)])] });
    expect(await collect()).toBe(0);
    await commit(a, { puts: [put(regionKey(8, 0), "x", 0, [chunkId(1)])] });
    await commit(a, { deletePrefixes: [inodePrefix(8)] });
    expect(await collect()).toBe(1);
    expect(await present(a)).toEqual([2]);
  });

  test("[SPACE-2] are released when their session ends; those of a lost session later, or when the disk is full", async () => {
    await node.stop();
    node = await TestNode.start({ sessionTimeoutMs: 50 });
    const [leaving, lost, other] = [await node.client("acme"), await node.client("acme"), await node.client("acme")];
    await putChunks(leaving, [1]);
    await putChunks(lost, [2]);
    await leaving.call("bye", {});
    lost.abandon();
    const tenant = await node.node.tenant("acme");
    await until(() => node.node.storage.database.sessions().length <= 1);
    tenant.holds.endOld(false);
    expect(await collect()).toBe(1);
    expect(await present(other)).toEqual([2]);
    tenant.holds.endOld(true);
    expect(await collect()).toBe(1);
    expect(await present(other)).toEqual([]);
  });

  test("[SPACE-2] are kept across a restart for returning sessions, and a sweep finds the untracked ones", async () => {
    const sessionId = crypto.getRandomValues(new Uint8Array(16));
    let client = await node.client("acme", { sessionId });
    await putChunks(client, [1, 2]);
    // Otherwise it would reconnect, and restart the session after the other client has ended it.
    client.abandon();
    await node.restart();
    client = await node.client("acme", { sessionId });
    const part = (n: number) => client.call("gc", { part: n, dryRun: true }).then(({ response }) => response);
    await Bun.sleep(2 * GRACE_MS);
    expect(await part(2)).toMatchObject({ chunks: 1, freedChunks: 0, keptChunks: 1 });
    await commit(client, { puts: [put(regionKey(5, 0), "x", 0, [chunkId(1)])] });
    await client.close();
    await until(() => node.node.storage.database.sessions().length === 0);
    // The last session has ended, so no client can resume after the restart.
    await node.restart();
    client = await node.client("acme");
    await Bun.sleep(1_100);
    expect(await part(1)).toMatchObject({ chunks: 1, freedChunks: 0, keptChunks: 0 });
    expect(await part(2)).toEqual({ chunks: 1, bytes: 100, freedChunks: 1, freedBytes: 100, keptChunks: 0, keptBytes: 0 });
    expect(await present(client)).toEqual([1, 2]);
    await client.call("gc", { part: 2, dryRun: false });
    expect(await present(client)).toEqual([1]);
  });

  test("[SPACE-1] of a deleted namespace are deleted too", async () => {
    await node.stop();
    node = await TestNode.start({ gcGraceMs: GRACE_MS });
    const client = await node.client("acme");
    await client.call("namespaceCreate", { name: "other" });
    await putChunks(client, [1]);
    await commitOther(client, 1, { puts: [put(regionKey(5, 0), "x", 0, [chunkId(1)])] });
    await client.call("namespaceDelete", { name: "other", force: true });
    await until(async () => (await present(client)).length === 0);
  });
});

describe("leases", () => {
  test("a commit returns after other holders have acknowledged the recall, and the committer keeps its lease", async () => {
    const events: string[] = [];
    const { promise: mayAcknowledge, resolve: acknowledge } = Promise.withResolvers<void>();
    const holder = await node.client("acme", {
      onRecall: async (ns, inos) => {
        events.push(`recall ${ns} ${inos.sort()}`);
        await mayAcknowledge;
        events.push("acknowledged");
      },
    });
    const writer = await node.client("acme", { onRecall: () => void events.push("wrong") });
    await commit(writer, { puts: [put(inodeKey(5)), put(dentryKey(1, hash(1)), "x", 5)] });
    for (const client of [holder, writer]) {
      const { response } = await client.call("lookup", { ns: NS, key: dentryKey(1, hash(1)), want: WANT, leaseParent: true });
      expect(response).toMatchObject({ parentLeased: true, inode: { leased: true } });
    }
    const change = { puts: [put(inodeKey(5), "new")], bumps: [{ ino: 1, links: 0, entries: 0, mtimeSec: 1, mtimeNsec: 0 }] };
    const done = commit(writer, change).then(() => events.push("answered"));
    // The namespace's first change waits for the disk.
    await until(() => events.length > 0, "the recall");
    await Bun.sleep(50);
    expect(events).toEqual(["recall default 1,5"]);
    acknowledge();
    await done;
    expect(events).toEqual(["recall default 1,5", "acknowledged", "answered"]);
    // The holder has lost both leases, so there is no recall.
    await commit(writer, change);
    expect(events.length).toBe(3);
  });

  test("a second change waits for the same acknowledgement", async () => {
    const { promise: mayAcknowledge, resolve: acknowledge } = Promise.withResolvers<void>();
    let recalls = 0;
    const holder = await node.client("acme", {
      onRecall: () => {
        recalls++;
        return mayAcknowledge;
      },
    });
    const writers = [await node.client("acme"), await node.client("acme")];
    await holder.call("inode", { ns: NS, ino: 5, want: WANT });
    let responses = 0;
    const changes = writers.map((writer) => commit(writer, { puts: [put(inodeKey(5))] }).then(() => responses++));
    // The namespace's first change waits for the disk.
    await until(() => recalls > 0);
    await Bun.sleep(50);
    expect([recalls, responses]).toEqual([1, 0]);
    acknowledge();
    await Promise.all(changes);
  });

  test("an inode that was released or never leased is not recalled", async () => {
    let recalls = 0;
    const holder = await node.client("acme", { onRecall: () => void recalls++ });
    const writer = await node.client("acme");
    await holder.call("inode", { ns: NS, ino: 5, want: WANT });
    await holder.call("inode", { ns: NS, ino: 6, want: NOTHING });
    await holder.call("leaseRelease", { ns: NS, inos: [5, 77] });
    await commit(writer, { puts: [put(inodeKey(5)), put(inodeKey(6))] });
    expect(recalls).toBe(0);
  });

  test("leases of a commit are recalled like others, and failed checks recall nobody", async () => {
    const recalled: number[] = [];
    const holder = await node.client("acme", { onRecall: (_, inos) => void recalled.push(...inos) });
    const writer = await node.client("acme");
    await commit(holder, { puts: [put(inodeKey(5))], leases: [5] });
    await commit(writer, { checks: [{ kind: "absent", key: inodeKey(5) }], puts: [put(inodeKey(5))] });
    expect(recalled).toEqual([]);
    await commit(writer, { deletePrefixes: [inodePrefix(5)] });
    expect(recalled).toEqual([5]);
  });

  test("a lease ends when its holder deletes the inode", async () => {
    const recalled: number[] = [];
    const holder = await node.client("acme", { onRecall: (_, inos) => void recalled.push(...inos) });
    const writer = await node.client("acme");
    await commit(holder, { puts: [put(inodeKey(5)), put(inodeKey(6))], leases: [5, 6] });
    await commit(holder, { deletePrefixes: [inodePrefix(5), regionPrefix(6)] });
    await commit(writer, { puts: [put(inodeKey(5)), put(inodeKey(6))] });
    expect(recalled).toEqual([6]);
  });

  test("a dead holder delays others only until its lease expires", async () => {
    const holder = await node.client("acme");
    const writer = await node.client("acme");
    await holder.call("inode", { ns: NS, ino: 5, want: WANT });
    holder.abandon();
    expect(await commit(writer, { puts: [put(inodeKey(5))] })).toMatchObject({ ok: true });
  }, 15_000);

  test("a holder that reconnects has dropped its leases", async () => {
    const sessionId = randomSessionId();
    const holder = await node.client("acme", { sessionId });
    const writer = await node.client("acme");
    await holder.call("inode", { ns: NS, ino: 5, want: WANT });
    holder.abandon();
    await Bun.sleep(20);
    const change = commit(writer, { puts: [put(inodeKey(5))] });
    let recalls = 0;
    const back = await node.client("acme", { sessionId, onRecall: () => void recalls++ });
    // After its first request, the node would send it any recall that is still pending.
    await back.call("namespaceList", {});
    expect(await change).toMatchObject({ ok: true });
    expect(recalls).toBe(0);
  });
});

describe("sessions", () => {
  test("an id belongs to one tenant", async () => {
    const sessionId = randomSessionId();
    await node.client("acme", { sessionId });
    for (const role of ["meta", "data"] as const) {
      await expect(node.client("other", { sessionId, role })).rejects.toMatchObject({ name: expect.stringMatching(/Error$/) });
    }
  });

  test("bye deletes the deleted-but-open inodes", async () => {
    const sessionId = randomSessionId();
    const client = await node.client("acme", { sessionId });
    const witness = await node.client("acme");
    await commit(client, { puts: [put(inodeKey(5)), put(regionKey(5, 0)), put(inodeKey(6)), put(orphanKey(sessionId, 5), "", 5)] });
    await client.close();
    const { records } = (await witness.call("get", { ns: NS, keys: [inodeKey(5), regionKey(5, 0), orphanKey(sessionId, 5), inodeKey(6)] }))
      .response;
    expect(records.map((record) => record !== null)).toEqual([false, false, false, true]);
  });

  test("an absent session expires, even across a restart; one that reconnects does not", async () => {
    await node.stop();
    node = await TestNode.start({ sessionTimeoutMs: DORMANT_AFTER_MS });
    const ids = [randomSessionId(), randomSessionId()] as const;
    for (const [index, sessionId] of ids.entries()) {
      const client = await node.client("acme", { sessionId });
      await commit(client, { puts: [put(inodeKey(10 + index)), put(orphanKey(sessionId, 10 + index), "", 10 + index)] });
      client.abandon();
    }
    await node.restart();
    const back = await node.client("acme", { sessionId: ids[1] });
    await back.call("fileDeclare", { files: [] });
    const keys = [inodeKey(10), inodeKey(11)];
    const stored = async () => (await back.call("get", { ns: NS, keys })).response.records.map((record) => record !== null);
    expect(await stored()).toEqual([true, true]);
    const { sessions } = node.node.tenants;
    for (const session of sessions.all) session.lastHeardMs -= DORMANT_AFTER_MS;
    await until(async () => sessions.all.length < ids.length && !(await stored())[0], "the expiry");
    expect(await stored()).toEqual([false, true]);
  });

  test("after a restart, commits wait until possible lease holders have reconnected", async () => {
    const states: boolean[] = [];
    const first = await node.client("acme", { onState: (state, detail) => state === "connected" && states.push(detail.resumed === true) });
    const second = await node.client("acme");
    await first.call("inode", { ns: NS, ino: 5, want: WANT });
    second.abandon();
    const start = performance.now();
    await node.restart();
    expect(await commit(first, { puts: [put(inodeKey(5))] })).toMatchObject({ ok: true });
    // The abandoned client does not reconnect, so its lease must expire.
    expect(performance.now() - start).toBeGreaterThan(LEASE_MS);
    expect(states.at(-1)).toBeTrue();
  });
});

test("[CRED-5] a running node renews its certificate on the same port, and connections stay open", async () => {
  await node.stop();
  const logged = [];
  node = await TestNode.start({ renewalCheckMs: 50, logger: { ...silentLogger, info: (_fields, text) => logged.push(text) } });
  const client = await node.client("acme");
  const pki = join(node.dataDir, "pki");
  const ca = { cert: readFileSync(join(pki, "ca.crt"), "utf8"), key: readFileSync(join(pki, "ca.key"), "utf8") };
  const cluster = readFileSync(join(pki, "cluster"), "utf8").trim();
  const { address } = node;
  const { cert, key } = await issueNode(ca, cluster, "n", ["127.0.0.1"], 10);
  writeFileSync(join(pki, "node.key"), key);
  writeFileSync(join(pki, "node.crt"), cert);
  // The node writes the file first, and then replaces its listener, which resets a connection that it has not yet accepted.
  await until(() => logged.includes("the node's certificate was renewed"), "a new certificate");
  expect(readFileSync(join(pki, "node.crt"), "utf8")).not.toBe(cert);
  expect(node.address).toBe(address);
  expect((await client.call("namespaceList", {})).response.names).toEqual(["default"]);
  expect((await (await node.client("acme")).call("namespaceList", {})).response.names).toEqual(["default"]);
});
