/** One thread's paths to several real nodes, which share its memory and its endpoint. */

import { afterAll, beforeAll, describe, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { CHUNK_MAX_BYTES, MIB } from "#common/protocol/limits.ts";
import { FabricLibraries } from "#common/transport/rdma/fabric-libraries.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { RdmaPeer } from "#node/serving/fabric/rdma-peer.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { RdmaPath } from "./rdma-path.ts";
import { SLOT_BYTES, slotsFor } from "./slot-memory.ts";
import { BufferSink, FABRIC_ADDRESS, idOf, TEST_PROVIDERS, testThread, untilOpen } from "./testing/fabric.ts";

const TIMEOUT_MS = 20_000;
const BODY_BYTES = 200_000;

let nodes: TestNode[];
beforeAll(async () => {
  const fabrics = TEST_PROVIDERS.map((name) => ({ name, source: FABRIC_ADDRESS }));
  nodes = await Promise.all([0, 1].map(() => TestNode.start({ fabrics })));
  await until(() => nodes.every(({ node }) => node.serving.rdma?.offers.length === fabrics.length), "the fabrics");
});
afterAll(() => Promise.all(nodes.map((node) => node.stop())));

interface Server {
  readonly client: NodeClient;
  readonly path: RdmaPath;
}

/** A thread with two slots, and an open path to each node. */
async function openPaths(provider: string) {
  const thread = testThread([provider], { slots: 2 });
  const endpoints = spyOn(FabricLibraries.prototype, "openTarget");
  const servers = await Array.fromAsync(nodes, async (node): Promise<Server> => {
    const client = await node.client("acme");
    return { client, path: new RdmaPath(client, thread.fabric, node.address) };
  });
  await Promise.all(servers.map(({ path }) => untilOpen(path)));
  const close = async () => {
    endpoints.mockRestore();
    for (const { path } of servers) path.close();
    await thread.fabric.close();
  };
  return { ...thread, endpoints, servers: servers as [Server, Server], [Symbol.asyncDispose]: close };
}

/** Stores a new chunk over TLS. */
async function stored({ client }: Server, bytes = BODY_BYTES): Promise<Buffer> {
  const body = randomBytes(bytes);
  await client.call("chunkPut", { id: idOf(body) }, { body: [body] });
  return body;
}

/** Whether the fabric delivered the chunk. Its bytes must be right if so. */
async function fetches({ path }: Server, body: Buffer): Promise<boolean> {
  const sink = new BufferSink(body.length);
  if ((await path.get(idOf(body), 0, sink, TIMEOUT_MS, false)) === null) return false;
  expect(Buffer.compare(sink.bytes, body)).toBe(0);
  return true;
}

/** Lets a get time out while its node holds it. The result lets the node go on, and resolves when its write has ended. */
async function timeOut({ path }: Server, body: Buffer): Promise<() => Promise<unknown>> {
  const [gate, ended] = [Promise.withResolvers<void>(), Promise.withResolvers<unknown>()];
  const { place } = RdmaPeer.prototype;
  const held = spyOn(RdmaPeer.prototype, "place").mockImplementation(function (this: RdmaPeer, ...args) {
    held.mockRestore();
    const placing = gate.promise.then(() => place.apply(this, args));
    placing.then(ended.resolve, ended.resolve);
    return placing;
  });
  expect(await path.get(idOf(body), 0, new BufferSink(body.length), 50, false)).toBeNull();
  await until(() => RdmaPeer.prototype.place === place, "the node to have the request");
  return () => {
    gate.resolve();
    return ended.promise;
  };
}

describe.each(TEST_PROVIDERS)("%s", (provider) => {
  test("[FABRIC-6] the paths share one endpoint, and the failure of one leaves the other open", async () => {
    await using thread = await openPaths(provider);
    const [failing, sound] = thread.servers;
    const [first, second] = [await stored(failing), await stored(sound)];
    expect(await Promise.all([fetches(failing, first), fetches(sound, second)])).toEqual([true, true]);
    expect(await failing.path.get(idOf(first), 0, new BufferSink(BODY_BYTES, true), TIMEOUT_MS, false)).toBeNull();
    expect([failing.path.isOpen, sound.path.isOpen, await fetches(sound, second)]).toEqual([false, true, true]);
    expect(thread.said.at(-1)).toStartWith(`chunk server ${nodes[0]?.address}: bodies go by TLS for 1 s`);
    await until(() => fetches(failing, first), "the path to return");
    expect(thread.endpoints).toHaveBeenCalledTimes(1);
  });

  test("[FABRIC-6] a server's late write does not reach the slot of another's transfer", async () => {
    await using thread = await openPaths(provider);
    const [late, sound] = thread.servers;
    const body = await stored(sound);
    const write = await timeOut(late, await stored(late));
    // The late write happens after the other's bytes have arrived, and before they are used.
    const call = sound.client.call.bind(sound.client);
    spyOn(sound.client, "call").mockImplementationOnce((...args) => call(...args).finally(write));
    expect(await fetches(sound, body)).toBeTrue();
  });

  test("[FABRIC-6] the slots of failed transfers return, although another path never closes", async () => {
    await using thread = await openPaths(provider);
    const [slow, sound] = thread.servers;
    const [lost, body] = [await stored(slow, CHUNK_MAX_BYTES), await stored(sound, CHUNK_MAX_BYTES)];
    // More than the thread has.
    for (let slots = 0; slots < 3; slots++) {
      await until(() => fetches(slow, lost), "a transfer");
      await timeOut(slow, lost);
      await until(() => fetches(sound, body), "a transfer of the other server");
    }
    expect(thread.counts.get("fallbacks")).toBe(3);
  });
});

test("[FABRIC-6] slots follow the size of L1, within 256 MiB for the mount", () => {
  expect([slotsFor(192 * MIB, 1), slotsFor(768 * MIB, 1)]).toEqual([20, 63]);
  for (const workers of [1, 2, 8, 32]) expect(workers * slotsFor(768 * MIB, workers) * SLOT_BYTES).toBeWithin(128 * MIB, 256 * MIB);
});
