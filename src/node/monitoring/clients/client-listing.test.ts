import { afterEach, expect, jest, test } from "bun:test";
import { CLIENTS_PAGE_MAX, ITEMIZED_NAMESPACES_MAX } from "#common/protocol/messages/clients.ts";
import { rankClients, sampleClients } from "#common/protocol/model/client-loads.ts";
import { FairScheduler } from "#common/transport/rpc-server/fair-scheduler.ts";
import { Session } from "#node/coherence/sessions/session.ts";
import { ClientListing } from "./client-listing.ts";
import { TrafficReports } from "./traffic-reports.ts";

afterEach(() => jest.useRealTimers());

function mountSession(id = crypto.getRandomValues(new Uint8Array(16))): Session {
  const session = new Session(id, "t", () => undefined);
  session.about.kind = "mount";
  return session;
}

/** A node with these sessions. The `others` do not respond. */
function nodeOf(all: Session[], others: string[] = []) {
  const sessions = { all, find: (id: Uint8Array) => all.find((session) => session.id.toHex() === id.toHex()) };
  const peers = { serveClients: () => undefined, call: jest.fn(() => Promise.reject(new Error("no response"))) };
  const member = { nodes: { addresses: ["self", ...others], routeOf: () => ({ owner: null }) }, peers };
  const traffic = new TrafficReports(sessions, member);
  return { peers, traffic, listing: new ClientListing({ sessions, tenants: new Map(), member, traffic, refreshServers: async () => {} }) };
}

test("[LOAD-2] 5,000 clients come in small pages, and none is skipped when others leave meanwhile", async () => {
  const all = Array.from({ length: 5_000 }, () => mountSession());
  const { listing } = nodeOf(all);
  const page = async (request) => {
    const response = await listing.page(request);
    expect(response.clients.length).toBeLessThanOrEqual(CLIENTS_PAGE_MAX);
    all.shift();
    return response;
  };
  expect((await sampleClients({ gather: () => listing.gather(), page }, true)).clients.size).toBe(5_000);
});

test("[LOAD-2] a node that does not respond is named, and no request is relayed outside the cluster", async () => {
  const { listing, peers } = nodeOf([mountSession()], ["b:9100"]);
  await expect(listing.page({ all: true, node: "elsewhere:1", after: 0 })).rejects.toThrow("not a live node");
  expect(peers.call).not.toHaveBeenCalled();
  const { clients, gaps } = await sampleClients(listing, true);
  expect([clients.size, gaps]).toEqual([1, ["the clients of node b:9100 are missing: it does not respond"]]);
});

test("[LOAD-2] rates cover the time between two samples, for each namespace and across a failover", async () => {
  jest.useFakeTimers();
  const { namespaces } = new FairScheduler().tenantQueue("t");
  const read = (session: Session, ns: string, bytes: number) => session.load.payerFor(namespaces.add(ns)).addTraffic(1, 0, bytes);
  const all = [mountSession(), mountSession(), mountSession()];
  const { listing } = nodeOf(all);
  for (const session of all) read(session, "a", 1e12);
  jest.advanceTimersByTime(60_000);
  const before = await sampleClients(listing, true);
  jest.advanceTimersByTime(1_000);
  all[2] = mountSession(all[2].id);
  read(all[2], "a", 8e9);
  read(all[1], "a", 2e9);
  read(all[1], "b", 4e9);
  jest.advanceTimersByTime(1_000);
  const ranked = rankClients(await sampleClients(listing, true), before);
  expect(ranked.map(({ rates }) => rates.sentBytesPerSecond)).toEqual([4e9, 3e9, 0]);
  expect(Object.fromEntries(ranked[1].byNamespace)).toMatchObject({ a: { sentBytesPerSecond: 1e9 }, b: { sentBytesPerSecond: 2e9 } });
  for (let i = 0; i < 1_000; i++) read(all[0], `n${i}`, 1);
  expect([all[0].load.parts.length, all[0].load.total.requests]).toEqual([ITEMIZED_NAMESPACES_MAX, 1_001]);
});

test("[LOAD-3] traffic counts only for a session of the same tenant and grant, also just after its end", async () => {
  const session = mountSession();
  const { traffic } = nodeOf([]);
  traffic.noteEnd(session);
  const own = { tenant: "t", session: session.id, grantSerial: null, requests: 1, receivedBytes: 0, sentBytes: 7 };
  for (const claim of [{}, {}, { tenant: "other" }, { grantSerial: "0f" }]) traffic.tally.add({ ...own, ...claim });
  await traffic.flush();
  expect(session.load.total).toMatchObject({ requests: 2, sentBytes: 14 });
});
