import { expect, spyOn, test } from "bun:test";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { AdmissionControl } from "./admission.ts";

const limits = { helloTimeoutMs: 100, perAddress: 3, total: 5 };

test("[NODE-1] connections are limited for each address and in total, and a close frees a slot", () => {
  const admission = new AdmissionControl(() => {}, limits);
  for (let port = 1; port <= 3; port++) expect(admission.refusal(`10.0.0.1:${port}`)).toBeNull();
  expect(admission.refusal("10.0.0.1:4")).toContain("the peer's address");
  for (let port = 1; port <= 2; port++) expect(admission.refusal(`[::1]:${port}`)).toBeNull();
  expect(admission.refusal("10.0.0.9:1")).toContain("5 connections");
  admission.left("10.0.0.1:2");
  expect(admission.refusal("10.0.0.9:1")).toBeNull();
  expect(admission.connections).toBe(5);
});

test("[NODE-1] connections before their hello have lower limits, from which a hello frees them", () => {
  const admission = new AdmissionControl(() => {});
  for (let port = 0; port < 2_048; port++) expect(admission.refusal(`10.0.0.0:${port}`)).toBeNull();
  expect(admission.refusal("10.0.0.0:9999")).toContain("address has reached its limit of 2048 connections without hello");
  admission.greeted("acme", "10.0.0.0:1");
  expect(admission.refusal("10.0.0.0:9999")).toBeNull();
  // The end of a greeted connection frees no second place.
  admission.left("10.0.0.0:1");
  expect(admission.refusal("10.0.0.0:9998")).not.toBeNull();
  for (let i = 2_048; i < 16_384; i++) admission.refusal(`10.0.0.${i >> 11}:${i}`);
  expect(admission.refusal("10.0.1.1:1")).toContain("the node has reached its limit of 16384 connections");
  expect(admission.connections).toBe(16_384);
});

test("[NODE-6] one tenant is limited to a share of all connections", () => {
  const admission = new AdmissionControl(() => undefined, { total: 8 });
  for (let i = 0; i < 6; i++) admission.greeted("acme", "10.0.0.1:1");
  expect(() => admission.greeted("acme", "10.0.0.1:1")).toThrow(expect.objectContaining({ code: "too_many" }));
  admission.greeted("other", "10.0.0.1:1");
  admission.tenantLeft("acme");
  admission.greeted("acme", "10.0.0.1:1");
});

test("[NODE-1] rejections are logged at a limited rate, with the number suppressed", () => {
  const lines: object[] = [];
  const admission = new AdmissionControl((fields) => lines.push(fields), limits);
  for (let i = 0; i < 1_000; i++) admission.logRejection(`10.0.0.1:${i}`, "timed out waiting for hello");
  admission.logRejection("10.0.0.1:1", "another reason");
  expect(lines).toEqual([
    { remoteAddress: "10.0.0.1:0", reason: "timed out waiting for hello" },
    { remoteAddress: "10.0.0.1:1", reason: "another reason" },
  ]);
});

test("[NODE-1] a connection without hello is closed, and other clients are unaffected", async () => {
  // The timeouts begin when the client has said hello, which can take longer than they last.
  const greeted = Promise.withResolvers<void>();
  const { expectHello } = AdmissionControl.prototype;
  using _ = spyOn(AdmissionControl.prototype, "expectHello").mockImplementation(function (this: AdmissionControl, ...args) {
    const started = greeted.promise.then(() => expectHello.apply(this, args));
    return () => void started.then((cancel) => cancel());
  });
  const node = await TestNode.start({ admission: { helloTimeoutMs: 200, perAddress: 50, total: 50 } });
  const { host, port } = { host: "127.0.0.1", port: node.node.port };
  const identity = await node.identity("t1");
  const closed: Promise<void>[] = [];
  for (let i = 0; i < 48; i++) {
    const { promise, resolve } = Promise.withResolvers<void>();
    closed.push(promise);
    const tls = { ...identity, rejectUnauthorized: false };
    await Bun.connect({
      hostname: host,
      port,
      tls,
      socket: { data() {}, close: () => resolve(), error: () => resolve(), connectError: () => resolve() },
    });
  }
  const client = await node.client("t1");
  await client.call("ping", {});
  greeted.resolve();
  await Promise.all(closed);
  await until(() => node.node.connectionCount <= 1, "the node to see the connections close");
  await client.call("ping", {});
  expect([node.node.connectionCount, client.connections]).toEqual([1, 1]);
  await node.stop();
});
