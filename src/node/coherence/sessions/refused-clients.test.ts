/** Scripted peers play the clients of other releases at a real node. */
import { afterAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { encodeRequestFrame } from "#common/protocol/codec/codec.ts";
import { unpackMessage } from "#common/protocol/codec/msgpack.ts";
import { FrameDecoder } from "#common/protocol/frame.ts";
import { flagsOf13 } from "#common/protocol/protocol-13.ts";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { endingOf } from "#node/access/grants.ts";
import { statusOf } from "#node/monitoring/node-view.ts";
import { TestNode } from "#node/testing/node.ts";
import { RefusedClients } from "./refused-clients.ts";

const node = await TestNode.start();
afterAll(() => node.stop());

/** The fields of the node's response to a hello. */
async function hello(tls: TlsIdentity, clientVersion: string, oldestProtocol: number, protocol: number): Promise<unknown> {
  const connection = await tcpTls.connect({ host: "127.0.0.1", port: node.node.port, tls, timeoutMs: 60_000 });
  const { promise, resolve, reject } = Promise.withResolvers<unknown>();
  const decoder = new FrameDecoder({ side: "client", onFrame: ({ header }) => resolve(unpackMessage(header.slice())) });
  connection.deliverTo({ onData: (bytes) => decoder.push(bytes), onClose: reject });
  const session = { sessionId: randomBytes(16), role: "meta" as const, lastStart: new Uint8Array(0), namespaces: [] };
  const offer = { oldestProtocol, features: protocol === 13 ? flagsOf13(true) : [] };
  connection.send(encodeRequestFrame("hello", 1, { ...session, clientVersion, protocol, offer }));
  return await promise.finally(() => connection.destroy("done"));
}

const problemsFor = async (tenant: string | null): Promise<string[]> =>
  (await statusOf(node.node.view, tenant)).problems.filter((problem) => problem.includes("refused"));

test("a client of 0.10.0 gets protocol 13 with its flags, and one of the next release gets protocol 14", async () => {
  const tls = await node.identity("current");
  expect(((await hello(tls, "0.10.0", 12, 13)) as unknown[]).slice(-2)).toEqual([13, flagsOf13(true)]);
  expect(((await hello(tls, "0.12.0", 14, 15)) as unknown[]).slice(-2)).toEqual([14, []]);
  expect(await problemsFor(null)).toEqual([]);
});

test("an older client is refused with a code that it retries, and only the operator's status lists it", async () => {
  const tls = await node.identity("acme");
  const why = "kiseki 0.9.0 is too old for this node, which needs 0.10.0 or later: upgrade the client";
  for (let i = 0; i < 3; i++) expect(await hello(tls, "0.9.0", 12, 13)).toEqual(["bad_request", why]);
  expect(await problemsFor(null)).toEqual([`a client of tenant acme on 127.0.0.1 is refused: ${why}`]);
  expect(await problemsFor("current")).toEqual([]);
  expect(node.node.view.sessions.all.filter(({ tenant }) => tenant === "acme")).toEqual([]);
});

test("a client that is too new gets the reason as a code", async () => {
  const refusal = await hello(await node.identity("later"), "0.13.0", 15, 16);
  expect(refusal).toEqual(["bad_request", expect.stringContaining("upgrade the node"), "release", ""]);
});

test("the list is bounded, and an entry expires", () => {
  const refused = new RefusedClients();
  for (let host = 0; host < 1_000; host++) refused.note("acme", `host${host}:1`, "too old", 0);
  expect(refused.problems(1)).toHaveLength(33);
  refused.note("acme", "host1:2", "too old", 20_000);
  expect(refused.problems(30_000)).toEqual(["a client of tenant acme on host1 is refused: too old"]);
  expect(refused.problems(50_000)).toEqual([]);
});

test("the end of a grant has the texts that a client of 0.10.0 parses", () => {
  const revoked = { horizonMs: 0, has: () => true };
  const endings = [1, Number.MAX_SAFE_INTEGER].map((expiresAtMs) => endingOf({ serial: "01", expiresAtMs }, revoked));
  expect(endings).toEqual(["the grant has expired", "the grant was revoked"]);
});
