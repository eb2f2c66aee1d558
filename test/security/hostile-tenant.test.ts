/** While one tenant attacks the node, another tenant's work continues with correct results. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { readCredentialsFile } from "#client/crypto/credentials.ts";
import { encodeRequestFrame } from "#common/protocol/codec/codec.ts";
import { PROTOCOL_VERSION } from "#common/protocol/limits.ts";
import { inodeKey, inodePrefix, regionKey } from "#common/protocol/model/record-keys.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { IS_LONG, longTest } from "../support/long.ts";

afterAll(cleanUp);

const NS = "default";
const MIB = 1024 * 1024;
/** In flight at once on each connection of a flood. */
const REQUESTS_PER_CLIENT = 16;
/** The victim writes at least this many files during each flood. */
const FILES_PER_FLOOD = IS_LONG ? 10 : 3;
let lastDelta = 0;

async function attackers(node: TestNode, count: number): Promise<NodeClient[]> {
  const { ca, cert, key } = await readCredentialsFile(await node.credentials("attacker"), async () => "");
  return await Promise.all(
    Array.from({ length: count }, async () => {
      const sessionId = crypto.getRandomValues(new Uint8Array(16));
      const options = { role: "meta", clientVersion: "test", requestTimeoutMs: 60_000, connectTimeoutMs: 10_000 } as const;
      const client = new NodeClient({ addrs: [node.addr], tls: { ca, cert, key }, sessionId, ...options });
      await client.connect();
      return client;
    }),
  );
}

const commit = (client: NodeClient, parts: Parameters<typeof makeDelta>[1]) =>
  client.call("commit", { ns: NS, delta: makeDelta(++lastDelta, parts) });
const record = (ino: number, bytes: number) => ({ key: inodeKey(ino), link: 0, chunks: [], value: new Uint8Array(bytes).fill(7) });

/** Creates and syncs files, reads them back from the node and deletes them, while other tenants flood the node. */
async function work(mount: TestMount, rounds: number): Promise<void> {
  const script =
    "for i in $(seq 1 $1); do head -c 100000 /dev/urandom > f$i; sync f$i; sha256sum f$i; done > sums; sha256sum --quiet -c sums; rm f*";
  await runOk("bash", ["-c", script, "bash", String(rounds)], { cwd: mount.path });
}

test("[NODE-5] floods of reads, deltas, chunks and namespaces do not disturb another tenant's mount", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node, { args: ["--cache-mode", "bypass"] });
  const clients = await attackers(node, 6);
  const [first] = clients as [NodeClient];
  await commit(first, { puts: [record(99, MIB)] });
  let n = 0;
  const floods: Record<string, (client: NodeClient) => Promise<void>> = {
    reads: async (client) => {
      const { records } = (await client.call("get", { ns: NS, keys: [99, 99, 99].map(inodeKey) })).response;
      expect(records.map((found) => found?.value.length)).toEqual([MIB, MIB, MIB]);
    },
    deltas: async (client) => {
      const puts = Array.from({ length: 1_000 }, (_, i) => record(1_000 + i, 100));
      expect((await commit(client, { puts, durable: n++ % 2 === 0 })).response.ok).toBe(true);
    },
    chunks: async (client) => {
      const { response } = await client.call(
        "chunkPut",
        { id: crypto.getRandomValues(new Uint8Array(32)) },
        { body: [new Uint8Array(MIB)] },
      );
      expect(response.existed).toBe(false);
    },
    namespaces: async (client) => {
      const name = `n${n++}`;
      await client.call("namespaceCreate", { name });
      await client.call("namespaceDelete", { name, force: true });
    },
  };
  for (const [kind, request] of Object.entries(floods)) {
    let stop = false;
    let served = 0;
    const errors: string[] = [];
    const flooding = clients.flatMap((client) =>
      Array.from({ length: REQUESTS_PER_CLIENT }, async () => {
        for (; !stop; served++) await request(client);
      }).map((loop) => loop.catch((error: unknown) => errors.push(String(error)))),
    );
    // The victim works until the node has served a whole round of the flood concurrently with it.
    do await work(mount, FILES_PER_FLOOD);
    while (served < flooding.length && errors.length === 0);
    stop = true;
    await Promise.all(flooding);
    expect({ kind, errors: [...new Set(errors)] }).toEqual({ kind, errors: [] });
  }
  for (const client of clients) await client.close();
  await mount.unmount();
  await node.stop();
});

longTest("[NODE-5] a delete of two million references returns at once, and another tenant is served while it runs", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node, { args: ["--cache-mode", "bypass"] });
  const [client] = (await attackers(node, 1)) as [NodeClient];
  const REFS = 2_048;
  const chunks = Array.from({ length: REFS }, (_, i) => {
    const id = new Uint8Array(32).fill(3);
    new DataView(id.buffer).setUint32(0, i);
    return id;
  });
  for (const id of chunks) await client.call("chunkPut", { id }, { body: [new Uint8Array(64)] });
  for (let region = 0; region < 1_000; region++) {
    await commit(client, { puts: [{ key: regionKey(5, region), link: 0, chunks, value: new Uint8Array(1) }] });
  }
  await commit(client, { deletePrefixes: [inodePrefix(5)] });
  const left = async () => {
    let kept = 0;
    for (let part = 0; part < 256; part++) kept += (await client.call("gc", { part, dryRun: true })).response.chunks;
    return kept;
  };
  await work(mount, 3);
  // The node has been releasing references all this time. The chunks stay until it finishes.
  expect(await left()).toBe(REFS);
  expect((await client.call("get", { ns: NS, keys: [regionKey(5, 0)] })).response.records).toEqual([null]);
  const isCollected = async (): Promise<boolean> => {
    if ((await left()) === 0) return true;
    for (let part = 0; part < 256; part++) await client.call("gc", { part, dryRun: false });
    await client.call("statfs", { ns: NS });
    // Leaves the node time to release references.
    await Bun.sleep(200);
    return false;
  };
  await until(isCollected, "every chunk to be collected");
  expect(await left()).toBe(0);
  await client.close();
  await mount.unmount();
  await node.stop();
});

test("[NODE-6] incomplete requests stay within one tenant's memory budget", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node);
  const { ca, cert, key } = await readCredentialsFile(await node.credentials("attacker"), async () => "");
  const residentMib = () => Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${node.pid}/status`, "utf8"))?.[1]) / 1024;
  const before = residentMib();
  const hello = { protocol: PROTOCOL_VERSION, clientVersion: "test", role: "meta" as const, lastStart: new Uint8Array(0), namespaces: [] };
  const big = encodeRequestFrame("chunkPut", 2, { id: new Uint8Array(32).fill(7) }, [new Uint8Array(4 * MIB)]);
  const bytes = Buffer.concat(big);
  // The connections open one at a time, because 150 concurrent handshakes can exceed the node's timeout on a loaded machine.
  const connections = await Array.fromAsync({ length: 150 }, async () => {
    const [host = "", port] = node.addr.split(":");
    const connection = await tcpTls.connect({ host, port: Number(port), tls: { ca, cert, key }, timeoutMs: 20_000 });
    const greeted = new Promise<void>((resolve, reject) => {
      connection.deliverTo({ onData: () => resolve(), onClose: (reason) => reject(new Error(reason)) });
    });
    connection.send(encodeRequestFrame("hello", 1, { ...hello, sessionId: crypto.getRandomValues(new Uint8Array(16)) }));
    await greeted;
    expect(connection.closed).toBeFalse();
    return connection;
  });
  // Each request lacks its last byte.
  for (const connection of connections) connection.send([bytes.subarray(0, -1)]);
  await Bun.sleep(3_000);
  expect(residentMib() - before).toBeLessThan(450);
  await work(mount, 3);
  for (const connection of connections) connection.destroy("done");
  const [client] = (await attackers(node, 1)) as [NodeClient];
  // The tenant's memory has been released.
  expect(await commit(client, { puts: [record(9, MIB)] })).toMatchObject({ response: { ok: true } });
  await client.close();
  await mount.unmount();
  await node.stop();
});
