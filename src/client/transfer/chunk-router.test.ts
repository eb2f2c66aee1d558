/** The router's rules, on virtual time. server-list.test.ts has real connections. */
import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { createHash } from "node:crypto";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { attemptMs, ChunkRouter } from "./chunk-router.ts";
import { TransferCounts } from "./transfer-counts.ts";

const TIMEOUT_MS = 30_000;
const OWNER = "owner";
const IDS = Array.from({ length: 200 }, (_, n) => createHash("sha256").update(`${n}`).digest());

let router: ChunkRouter;
let counts: TransferCounts;
let log: string[];
/** By address. "hangs": until the attempt's timeout. */
let faults: Map<string, Error | "hangs">;
let unreachable: Set<string>;
let asked: string[];

function start(servers: number): string[] {
  const addresses = Array.from({ length: servers }, (_, i) => `node${i}:1`);
  router.setServers(addresses.map((address) => ({ name: address, address, takesUploads: true })));
  return addresses;
}

beforeEach(() => {
  jest.useFakeTimers();
  [counts, log, faults, unreachable, asked] = [new TransferCounts(), [], new Map(), new Set(), []];
  router = new ChunkRouter({
    workers: 4,
    sessionId: new Uint8Array(16).fill(1),
    counts,
    probe: async (address) => !unreachable.has(address),
    drop: () => {},
    log: (line) => log.push(line),
  });
});
afterEach(() => {
  router.close();
  jest.useRealTimers();
});

async function pass(ms: number): Promise<void> {
  for (let left = ms; left > 0; left -= 100) {
    jest.advanceTimersByTime(Math.min(left, 100));
    for (let tick = 0; tick < 5; tick++) await null;
  }
}

/** Returns who served it. @param id null: a put */
function transfer(id: Uint8Array | null): Promise<string> {
  return router.run(id, TIMEOUT_MS, async (route, leftMs) => {
    const address = route.server ?? OWNER;
    asked.push(address);
    const fault = faults.get(address);
    if (fault instanceof Error) throw fault;
    if (fault === undefined) return address;
    await pass(attemptMs(route, leftMs));
    throw new TransportError("timeout", "no response");
  });
}

async function all(ids: readonly (Uint8Array | null)[]): Promise<string[]> {
  const served: string[] = [];
  for (const id of ids) served.push(await transfer(id));
  return served;
}

const puts = (count: number) => all(new Array(count).fill(null));
const times = (list: readonly string[], address: string | undefined): number => list.filter((item) => item === address).length;

function kill(address: string): void {
  faults.set(address, new TransportError("unreachable", "refused"));
  unreachable.add(address);
}

test("[CLUSTER-11] a dead server is asked once, logged once, leaves nothing to the owner, and gets its share back", async () => {
  const [dead] = start(6);
  const before = await all(IDS);
  kill(dead);
  asked = [];
  const during = await all(IDS);
  expect(during.filter((server, i) => server !== before[i]).length).toBe(times(before, dead));
  expect(counts.get("detours")).toBe(times(before, dead));
  await pass(600_000);
  expect(await all(IDS)).toEqual(during);
  expect(new Set(await puts(10)).size).toBe(5);
  expect([times(asked, dead), times(asked, OWNER)]).toEqual([1, 0]);
  expect(log).toEqual([`chunk server ${dead} is skipped until it responds again: refused`]);
  faults.clear();
  unreachable.clear();
  await pass(8_000);
  expect(await all(IDS)).toEqual(before);
});

test("[CLUSTER-11] a server that accepts connections but serves nothing costs half a timeout once, and then 2 s in 30", async () => {
  const [slow] = start(6);
  const before = await all(IDS);
  const id = IDS[before.indexOf(slow)];
  faults.set(slow, "hangs");
  const waits: number[] = [];
  for (let second = 0; second < 331; second++) {
    const startMs = performance.now();
    expect([slow, OWNER]).not.toContain(await transfer(id));
    if (performance.now() > startMs) waits.push(Math.round(performance.now() - startMs));
    await pass(1_000);
  }
  expect(waits).toEqual([TIMEOUT_MS / 2, ...new Array(14).fill(2_000)]);
  expect(log.length).toBe(1);
  faults.clear();
  await pass(30_000);
  expect(await transfer(id)).toBe(slow);
});

test("[CLUSTER-11] if a firewall blocks all of 2,000 servers, only the first chunk waits for any", async () => {
  const servers = start(2_000);
  for (const server of servers) kill(server);
  expect(new Set([...(await all(IDS)), ...(await puts(100))])).toEqual(new Set([OWNER]));
  expect(asked.length - times(asked, OWNER)).toBe(3);
  expect(log.length).toBe(3);
  faults.clear();
  unreachable.clear();
  await pass(200_000);
  expect(await all(IDS)).not.toContain(OWNER);
});

test("behind a slow link, a transfer gets more than half its time at a server", async () => {
  start(6);
  const timeouts: number[] = [];
  for (const ms of [10_000, 18_000, 0]) {
    await router.run(null, TIMEOUT_MS, (route, leftMs) => {
      timeouts.push(Math.round(attemptMs(route, leftMs)));
      return pass(ms);
    });
  }
  expect(timeouts).toEqual([15_000, 20_000, TIMEOUT_MS]);
});

test("many servers that fail together are not all logged", async () => {
  const servers = start(100);
  for (const server of servers.slice(0, 30)) kill(server);
  await all(IDS);
  expect(log.length).toBe(8);
  expect(log.at(-1)).toEndWith("further skipped servers are not logged for a minute");
});

test("the owner has the last word on a missing or corrupt chunk, and no server is blamed", async () => {
  const servers = start(6);
  for (const [error, tries] of [
    [new NodeError("not_found"), 3],
    [new NodeError("damaged"), 1],
    [new IntegrityError("corrupt"), 1],
  ] as const) {
    asked = [];
    for (const server of servers) faults.set(server, error);
    expect(await transfer(IDS[0])).toBe(OWNER);
    expect(new Set(asked).size).toBe(tries + 1);
  }
  faults.set(OWNER, new NodeError("not_found", "by the owner"));
  await expect(transfer(IDS[0])).rejects.toThrow("by the owner");
  expect(log).toEqual([]);
});

test("puts go to the servers that take uploads, in turn; the owner's process is one of them, without a receipt", async () => {
  router.setServers(["a:1", "b:1", "c:1", "d:1"].map((address) => ({ name: address, address, takesUploads: address !== "d:1" })));
  router.owner = "a:1";
  expect((await puts(6)).sort()).toEqual(["b:1", "b:1", "c:1", "c:1", OWNER, OWNER]);
  expect(new Set(await all(IDS))).toEqual(new Set([OWNER, "b:1", "c:1", "d:1"]));
  router.setServers([{ name: ":2", address: "a:2", takesUploads: false }]);
  expect(await all([null, IDS[0]])).toEqual([OWNER, "a:2"]);
  expect(counts.get("detours")).toBe(0);
});

test("among six servers, the owner's process still serves its share of the gets, but no put", async () => {
  const [owner, ...others] = start(6);
  router.owner = owner;
  expect((await puts(10)).sort()).toEqual([...others, ...others].sort());
  expect(await all(IDS)).toContain(OWNER);
  expect(counts.get("detours")).toBe(0);
});

test("over_quota pauses uploads to a server only if the owner disagrees, and at first only briefly", async () => {
  const [server] = start(2);
  const full = new NodeError("over_quota", "full");
  faults = new Map(["node0:1", "node1:1", OWNER].map((address) => [address, full]));
  for (let i = 0; i < 4; i++) await expect(transfer(null)).rejects.toThrow("full");
  faults.clear();
  expect(times(await puts(10), server)).toBe(5);

  faults.set(server, full);
  expect(times(await puts(10), OWNER)).toBe(1);
  faults.clear();
  await pass(250);
  expect(times(await puts(10), server)).toBe(5);

  // As a node of 0.3.0 does for a tenant with a quota.
  faults.set(server, full);
  asked = [];
  for (let second = 0; second < 120; second++) await Promise.all([await puts(2), pass(1_000)]);
  expect(times(asked, server)).toBeLessThan(12);
  expect(log).toEqual([]);
});

test("a server's failure after the deadline is a timeout, which a waiting mount retries", async () => {
  start(3);
  const frozen = router.run(null, TIMEOUT_MS, async () => {
    await pass(TIMEOUT_MS);
    throw new TransportError("unreachable", "the node is silent");
  });
  expect(await frozen.catch(({ kind, message }) => [kind, message])).toEqual(["timeout", "the node is silent"]);
});
