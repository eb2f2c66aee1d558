/** Chunk bodies over a fabric between a real storage node and a real client, with each provider that needs no hardware. */

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readdirSync, statSync } from "node:fs";
import { NodeError } from "#common/protocol/errors.ts";
import { BodyMac } from "#common/protocol/fabric/body-mac.ts";
import { type FabricProvider, fabricProvider, TCP_DIRECT } from "#common/protocol/fabric/providers.ts";
import { CHUNK_MAX_BYTES, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { FabricLibraries } from "#common/transport/rdma/fabric-libraries.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { RdmaService } from "#node/serving/fabric/rdma-service.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { IS_LONG } from "#test/support/long.ts";
import { RdmaPath } from "./rdma-path.ts";
import { FABRIC_ADDRESS as ADDRESS, BufferSink, idOf, TEST_PROVIDERS as PROVIDERS, testThread, untilOpen } from "./testing/fabric.ts";
import type { RdmaSettings } from "./thread-fabric.ts";
import { sumCounts } from "./transfer-counts.ts";

const [ANY = ""] = PROVIDERS;
const KIB = 1024;
const TIMEOUT_MS = 20_000;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start({ fabrics: PROVIDERS.map((name) => ({ name, source: ADDRESS })) });
});
afterAll(async () => {
  await node.stop();
});

async function openPath(provider: string, slots = 8, tenant = "acme") {
  const client = await node.client(tenant);
  const thread = testThread([provider], { slots });
  const path = new RdmaPath(client, thread.fabric);
  await untilOpen(path);
  const close = async () => {
    path.close();
    await thread.fabric.close();
  };
  return { ...thread, path, client, close };
}

describe.each(PROVIDERS)("%s", (provider) => {
  test("[FABRIC-1] get returns the bytes of put, whole and in parts, aligned or not", async () => {
    const { path, client, counts, close } = await openPath(provider);
    for (const length of [128 * KIB, 128 * KIB + 1, 1_000_003, CHUNK_MAX_BYTES, SEALED_CHUNK_MAX_BYTES]) {
      const body = randomBytes(length);
      const id = idOf(body);
      expect(await path.put(id, body, TIMEOUT_MS)).not.toBeNull();
      // TLS returns the same bytes.
      const { body: byTls } = await client.call("chunkGet", { id, offset: 0, length });
      expect(Buffer.compare(byTls, body)).toBe(0);
      for (const [offset, count] of [
        [0, length],
        [length - 128 * KIB, 128 * KIB],
        [Math.min(13, length - 128 * KIB), 128 * KIB],
      ] as const) {
        const sink = new BufferSink(count);
        expect(await path.get(id, offset, sink, TIMEOUT_MS, false)).toBe(length);
        expect(sink.at).toBe(count);
        expect(Buffer.compare(sink.bytes, body.subarray(offset, offset + count))).toBe(0);
      }
    }
    expect(sumCounts([counts])).toMatchObject({ fabricTransfers: 20, fallbacks: 0, openPaths: 1 });
    await close();
  });

  test("transfers wait for the path and for a slot, and small ones share the space of a whole chunk", async () => {
    const { fabric, counts } = testThread([provider], { slots: 1 });
    const path = new RdmaPath(await node.client("acme"), fabric);
    const bodies = Array.from({ length: 16 }, (_, i) => randomBytes(300_000 + i));
    // Only this machine's load can make a transfer give up.
    await until(async () => {
      path.disconnected();
      path.connected();
      return (await Promise.all(bodies.map((body) => path.put(idOf(body), body, TIMEOUT_MS)))).every((response) => response !== null);
    }, "every transfer to use the fabric");
    const sinks = bodies.slice(0, 13).map((body) => new BufferSink(body.length));
    await Promise.all(sinks.map((sink, i) => path.get(idOf(bodies[i] as Buffer), 0, sink, TIMEOUT_MS, false)));
    for (const [i, sink] of sinks.entries()) expect(Buffer.compare(sink.bytes, bodies[i] as Buffer)).toBe(0);
    expect(counts.get("fallbacks")).toBe(0);
    path.close();
    await fabric.close();
  });

  test("small bodies, and all while the path is closed, go by TLS", async () => {
    const { path, close } = await openPath(provider);
    expect(await path.put(idOf(Buffer.from("x")), randomBytes(1_000), TIMEOUT_MS)).toBeNull();
    await close();
    expect(await path.put(idOf(Buffer.from("y")), randomBytes(1_000_000), TIMEOUT_MS)).toBeNull();
    expect(await path.get(idOf(Buffer.from("y")), 0, new BufferSink(1_000_000), TIMEOUT_MS, false)).toBeNull();
  });

  test("a node's error reaches the caller, and the path stays open", async () => {
    const { path, close } = await openPath(provider);
    const missing = path.get(new Uint8Array(32), 0, new BufferSink(1_000_000), TIMEOUT_MS, false);
    await expect(missing).rejects.toMatchObject({ name: "NodeError", code: "not_found" });
    const body = randomBytes(200_000);
    expect(await path.put(idOf(body), body, TIMEOUT_MS)).not.toBeNull();
    await close();
  });

  test("[FABRIC-1] bytes that fail to decrypt are fetched over TLS, and the fabric is suspended", async () => {
    const { path, said, counts, close } = await openPath(provider);
    const body = randomBytes(200_000);
    await path.put(idOf(body), body, TIMEOUT_MS);
    expect(await path.get(idOf(body), 0, new BufferSink(body.length, true), TIMEOUT_MS, false)).toBeNull();
    expect(path.isOpen).toBeFalse();
    expect(sumCounts([counts])).toMatchObject({ fallbacks: 1, openPaths: 0 });
    expect(said.at(-1)).toContain("bodies go by TLS for 1 s");
    // The fabric is retried automatically.
    await until(() => path.put(idOf(body), body, TIMEOUT_MS), "a body to go by the fabric");
    expect(path.isOpen).toBeTrue();
    await close();
  });

  test("opening and closing paths leaks no descriptor or memory", async () => {
    const once = async () => {
      const { client, close } = await openPath(provider, 2);
      await close();
      await client.close();
    };
    // Excludes files: the in-process node opens its shard, and chunks for scrubbing, at unpredictable times.
    const isFile = (fd: string) => (statSync(`/proc/self/fd/${fd}`, { throwIfNoEntry: false })?.size ?? 0) > 0;
    const descriptors = () => readdirSync("/proc/self/fd").filter((fd) => !isFile(fd)).length;
    const mappings = () => readdirSync("/proc/self/map_files").length;
    // Providers that close endpoints late (settleMs) take 0.1 s for each. tcp-direct has no library that could leak slowly.
    const count = (fabricProvider(provider)?.settleMs ?? 0) > 0 ? 30 : IS_LONG && provider !== TCP_DIRECT ? 1_000 : 100;
    for (let i = 0; i < 3; i++) await once();
    const before = [descriptors(), mappings()] as const;
    for (let i = 0; i < count; i++) await once();
    // The node closes the last ones a moment later.
    await until(() => descriptors() - before[0] < 10, "the descriptors to be closed");
    expect(descriptors() - before[0]).toBeLessThan(10);
    expect(mappings() - before[1]).toBeLessThan(30);
  });
});

describe("with several candidates", () => {
  async function open(providers: string[], more: Partial<RdmaSettings> = {}) {
    const { fabric, said } = testThread(providers, { slots: 2, ...more });
    const path = new RdmaPath(await node.client("acme"), fabric);
    const body = randomBytes(200_000);
    const close = async () => {
      path.close();
      await fabric.close();
    };
    return { path, said, body, close, put: async () => (await path.put(idOf(body), body, TIMEOUT_MS)) !== null };
  }

  test("the first that opens is used", async () => {
    const { said, put, close } = await open(["cxi", ...PROVIDERS]);
    await until(put, "a transfer");
    expect(said).toEqual([expect.stringContaining(`bodies go over the fabric ${ANY}`)]);
    await close();
  });

  test("if none opens, each reason is reported", async () => {
    const { said, put, close } = await open(["cxi", ANY], { source: "no-such-device" });
    await until(async () => !(await put()) && said.length > 0, "a report");
    expect(said).toEqual([expect.stringMatching(/^bodies go by TLS, .*cxi: the storage node does not offer it; .*no-such-device/)]);
    await close();
  });

  test("[FABRIC-3] a failed fabric fails over to the next, and back when that fails too", async () => {
    const { path, said, body, put, close } = await open(PROVIDERS);
    for (const provider of PROVIDERS) {
      await until(put, "a transfer");
      expect(said.at(-1)).toContain(`bodies go over the fabric ${provider}`);
      expect(await path.get(idOf(body), 0, new BufferSink(body.length, true), TIMEOUT_MS, false)).toBeNull();
    }
    expect(said.at(-1)).toContain("bodies go by TLS for 1 s");
    await until(put, "a transfer");
    expect(said.at(-1)).toContain(`bodies go over the fabric ${ANY}`);
    await close();
  });

  test("[FABRIC-3] the best fabric is retried after a while, although its replacement works", async () => {
    const { path, said, body, put, close } = await open(PROVIDERS, { betterAfterMs: 500 });
    const uses = (provider: string | undefined) => said.at(-1)?.includes(`bodies go over the fabric ${provider} `) === true;
    await until(put, "a transfer");
    expect(await path.get(idOf(body), 0, new BufferSink(body.length, true), TIMEOUT_MS, false)).toBeNull();
    await until(async () => (await put()) && uses(PROVIDERS[1]), "the second fabric");
    await until(async () => (await put()) && uses(ANY), "the first again");
    await close();
  });
});

describe.each(PROVIDERS.filter((name) => name === ANY || name === TCP_DIRECT))("a client of %s that violates the protocol", (provider) => {
  const libraries = new FabricLibraries("target");

  /** Introduces a client as RdmaPath does, with the fields in `change` altered. */
  async function introduce(change: { key?: bigint; bytes?: number } = {}) {
    const client = await node.client("acme");
    const endpoint = libraries.openTarget(fabricProvider(provider) as FabricProvider, ADDRESS);
    const link = endpoint.link(client.remoteIp);
    const memory = new MappedMemory(1024 * KIB);
    const region = endpoint.register(memory, "remote");
    const word = (value: bigint) => {
      const bytes = new Uint8Array(8);
      new DataView(bytes.buffer).setBigUint64(0, value);
      return bytes;
    };
    const macKey = new Uint8Array(32).fill(3);
    const polling = setInterval(() => endpoint.poll(() => undefined), 1);
    const { response } = await client.call("rdmaOpen", {
      provider,
      domain: "",
      name: link.name,
      base: word(region.base),
      key: word(change.key ?? region.key),
      bytes: change.bytes ?? memory.length,
      macKey,
    });
    await link.accept(response.name);
    const close = async () => {
      clearInterval(polling);
      await client.close();
      endpoint.close();
      memory.close();
    };
    return { client, memory, macKey, close };
  }

  test("[FABRIC-2] a body modified in transit is rejected and not stored", async () => {
    const { client, memory, macKey, close } = await introduce();
    const body = randomBytes(200_000);
    const mac = new BodyMac(macKey, 1).add(body).finish();
    memory.bytes.set(body);
    memory.bytes[100_000] = (memory.bytes[100_000] as number) ^ 1;
    const put = { id: idOf(body), body: { at: 0, bytes: body.length, counter: 1, mac } };
    await expect(client.call("rdmaPut", put)).rejects.toMatchObject({ code: "fabric" });
    await expect(client.call("chunkGet", { id: put.id, offset: 0, length: 10 })).rejects.toMatchObject({ code: "not_found" });
    memory.bytes.set(body);
    expect((await client.call("rdmaPut", put)).response).toEqual({ existed: false });
    await close();
  });

  test("[FABRIC-4] a wrong key, an out-of-range address or missing memory fails only that client", async () => {
    const { path, close } = await openPath(provider);
    const body = randomBytes(300_000);
    await path.put(idOf(body), body, TIMEOUT_MS);
    const wrong = await introduce({ key: 12_345n });
    const get = { id: idOf(body), offset: 0, length: 200_000, at: 0 };
    await expect(wrong.client.call("rdmaGet", get)).rejects.toMatchObject({ code: "fabric" });
    await wrong.close();
    const right = await introduce();
    await expect(right.client.call("rdmaGet", { ...get, at: 1000 * KIB })).rejects.toMatchObject({ code: "bad_request" });
    expect((await right.client.call("rdmaGet", get)).response).toEqual({ totalBytes: 300_000, placed: 200_000 });
    expect(Buffer.compare(right.memory.bytes.subarray(0, 200_000), body.subarray(0, 200_000))).toBe(0);
    await right.close();
    // The client claims more memory than it has.
    const more = await introduce({ bytes: 64 * 1024 * KIB });
    await expect(more.client.call("rdmaGet", { ...get, at: 10 * 1024 * KIB })).rejects.toMatchObject({ code: "fabric" });
    await more.close();
    const none = await node.client("acme");
    await expect(none.call("rdmaGet", get)).rejects.toMatchObject({ code: "fabric" });
    const sink = new BufferSink(body.length);
    expect(await path.get(idOf(body), 0, sink, TIMEOUT_MS, false)).toBe(body.length);
    await close();
  });

  test("[FABRIC-4] it cannot read another tenant's chunks", async () => {
    const { path, close } = await openPath(provider);
    const body = randomBytes(300_000);
    await path.put(idOf(body), body, TIMEOUT_MS);
    const stranger = await openPath(provider, 2, "stranger");
    await expect(stranger.path.get(idOf(body), 0, new BufferSink(body.length), TIMEOUT_MS, false)).rejects.toBeInstanceOf(NodeError);
    await stranger.close();
    await close();
  });
});

test("[FABRIC-3] with transport=auto, a fabric that the node lacked at first is used once it is offered, at any port", async () => {
  const own = await TestNode.start();
  const client = await own.client("acme");
  const { fabric, said, counts } = testThread([TCP_DIRECT], { isNamed: false });
  const path = new RdmaPath(client, fabric);
  const body = randomBytes(200_000);
  const put = async () => (await path.put(idOf(body), body, TIMEOUT_MS)) !== null;
  expect(await put()).toBeFalse();
  expect(said).toEqual([]);
  const logger = { info: () => undefined, warn: () => undefined };
  for (let life = 0; life < 2; life++) {
    await own.node.serving.rdma?.stop();
    const value = await RdmaService.start([{ name: TCP_DIRECT, source: ADDRESS }], logger);
    // A restart of the node would also end the client's connection.
    Object.defineProperty(own.node.serving, "rdma", { value, configurable: true });
    await until(put, "a transfer");
  }
  expect(counts.provider).toBe(TCP_DIRECT);
  path.close();
  await fabric.close();
  await own.stop();
});

test("a node takes the domain that a mount of 0.3.0 remembers from another node as one of its own", async () => {
  const { fabric } = testThread([]);
  const path = new RdmaPath(await node.client("acme"), fabric);
  expect(await path.tryRoute({ provider: ANY, source: ADDRESS, domain: "elsewhere:1" })).toBeNull();
  path.close();
  await fabric.close();
});
