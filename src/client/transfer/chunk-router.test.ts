/** The router's rules, on virtual time. server-list.test.ts has real connections. */
import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { createHash } from "node:crypto";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { attemptMs, ChunkRouter, type Transfer } from "./chunk-router.ts";
import { TransferCounts } from "./transfer-counts.ts";

const TIMEOUT_MS = 30_000;
const OWNER = "owner";
const IDS = Array.from({ length: 200 }, (_, n) => createHash("sha256").update(`${n}`).digest());

let router: ChunkRouter;
let counts: TransferCounts;
let log: string[];
/** The fault of each server, by address. "hangs": until the attempt's timeout. */
let faults: Map<string, Error | "hangs">;
let unreachable: Set<string>;
let asked: string[];
let isOvertaken: boolean;
let isMoving: boolean;
let dropped: string[];
/** The time until a server responds. */
let delayMs: (address: string) => number;

function start(servers: number): string[] {
  const addresses = Array.from({ length: servers }, (_, i) => `node${i}:1`);
  router.setServers(addresses.map((address) => ({ name: address, address, takesUploads: true })));
  return addresses;
}

beforeEach(() => {
  jest.useFakeTimers();
  delayMs = () => 0;
  [isOvertaken, isMoving, dropped] = [false, false, []];
  [counts, log, faults, unreachable, asked] = [new TransferCounts(), [], new Map(), new Set(), []];
  router = new ChunkRouter({
    workers: 4,
    sessionId: new Uint8Array(16).fill(1),
    counts,
    waits: { isOvertaken: () => isOvertaken, isMoving: () => isMoving },
    probe: async (address) => !unreachable.has(address),
    drop: (address) => dropped.push(address),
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

const transferOf = (id: Uint8Array | null): Transfer => ({ id, kind: id === null ? "large writes" : "large reads" });

/** Returns who served it. @param id null: a put */
function transfer(id: Uint8Array | null): Promise<string> {
  return router.run(transferOf(id), TIMEOUT_MS, async (route, leftMs) => {
    const address = route.server ?? OWNER;
    asked.push(address);
    await pass(delayMs(address));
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
    await router.run(transferOf(null), TIMEOUT_MS, (route, leftMs) => {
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

  faults.set(server, full);
  asked = [];
  for (let second = 0; second < 120; second++) await Promise.all([await puts(2), pass(1_000)]);
  expect(times(asked, server)).toBeLessThan(12);
  expect(log).toEqual([]);
});

test("[TRANSFER-1] a transfer whose server dies after a long queue has its whole timeout for the next server", async () => {
  start(3);
  const left: number[] = [];
  await router.run(transferOf(null), TIMEOUT_MS, async (_, leftMs) => {
    if (left.push(leftMs) > 1) return;
    await pass(2 * TIMEOUT_MS);
    throw new TransportError("unreachable", "the node is silent");
  });
  expect(left).toEqual([TIMEOUT_MS, TIMEOUT_MS]);
});

test.each([false, true])("[TRANSFER-1] a failed connection ends the server's other transfers unless they move (%p)", async (moves) => {
  const [server] = start(2);
  isMoving = moves;
  kill(server);
  await puts(2);
  expect(dropped).toEqual(moves ? [] : [server]);
});

test("[TRANSFER-2] if no server responds, all attempts together take the timeout", async () => {
  for (const server of [...start(6), OWNER]) faults.set(server, "hangs");
  const startMs = performance.now();
  await expect(transfer(null)).rejects.toThrow("no response");
  expect(performance.now() - startMs).toBeCloseTo(TIMEOUT_MS, -1);
});

/** Three nodes without child processes. Returns their names as transfer() does. */
function startNodes(): string[] {
  const [owner, ...others] = start(3);
  router.owner = owner;
  return [OWNER, ...others];
}

function slowDown(servers: readonly string[], ms = 3_000): void {
  delayMs = (address) => (servers.includes(address) ? ms : 10);
}

test.each([
  ["server", 1, 3_000],
  ["server", 1, 500],
  ["owner", 0, 3_000],
])("[CLUSTER-11] a slow %s (%d, %d ms) loses its reads and writes, is logged, and regains them", async (_, index, ms) => {
  const slow = startNodes()[index];
  const before = await all(IDS);
  slowDown([slow], ms);
  const during = await all(IDS);
  // A transfer counts only if another server has had one since the last.
  const visits = during.filter((server, i) => server !== during[i - 1]);
  expect([times(visits, slow), times(await puts(90), slow)]).toEqual([3, 3]);
  expect(during.filter((server, i) => server !== before[i]).length).toBe(times(before, slow) - times(during, slow));
  await pass(8 * ms);
  expect(times(await puts(90), slow)).toBe(1);
  slowDown([]);
  await pass(8 * ms);
  expect(await all(IDS)).toEqual(before);
  expect(times(await puts(90), slow)).toBe(30);
  expect(log.map((line) => line.replace(`chunk server node${index}:1 `, ""))).toEqual([
    `is skipped for large reads while it is slow: ${ms} ms, compared with 10 ms at other servers`,
    `is skipped for large writes while it is slow: ${ms} ms, compared with 10 ms at other servers`,
    "has its share of large reads again",
    "has its share of large writes again",
  ]);
});

test.each([
  [2, 3],
  [4, 12],
])("[CLUSTER-11] %d slow servers of %d all lose their shares", async (count, total) => {
  const slow = start(total).slice(0, count);
  slowDown(slow);
  await puts(5 * total);
  expect((await puts(60)).filter((server) => slow.includes(server))).toEqual([]);
});

test("a server that is slow for every third write loses its writes, and keeps its reads", async () => {
  const [slow] = start(3);
  const before = await all(IDS);
  let count = 0;
  delayMs = (address) => (address === slow && ++count % 3 === 0 ? 3_000 : 10);
  expect(times(await puts(90), slow)).toBe(9);
  slowDown([]);
  expect(await all(IDS)).toEqual(before);
});

test("[CLUSTER-11] nobody is avoided if all servers become slow, recover, or have slow cache misses", async () => {
  startNodes();
  let count = 0;
  for (delayMs of [() => 10, () => 3_000, () => 10, () => (++count % 4 === 0 ? 3_000 : 1)]) {
    await all([...new Array(10).fill(IDS[0]), ...IDS]);
    await puts(60);
  }
  expect([counts.get("detours"), log]).toEqual([0, []]);
});

test("a slow server regains its share when the others are as slow", async () => {
  const servers = start(3);
  slowDown([servers[0]]);
  await puts(30);
  slowDown(servers);
  await puts(12);
  expect(times(await puts(30), servers[0])).toBe(10);
});

test("concurrent transfers count as one stall, their wait for a Worker does not count, and only one is a trial", async () => {
  const [slow] = start(3);
  const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
  const put = () =>
    router.run(transferOf(null), TIMEOUT_MS, async ({ server }, _, onDequeued) => {
      await sleep(3_000);
      onDequeued?.(TIMEOUT_MS);
      await sleep(server === slow ? 3_000 : 100);
      return server;
    });
  const shares: number[] = [];
  for (let round = 0; round < 7; round++) {
    const [served] = await Promise.all([Promise.all(Array.from({ length: 30 }, put)), pass(11_000)]);
    shares.push(times(served, slow));
  }
  expect(shares).toEqual([10, 10, 10, 0, 0, 1, 0]);
});

test.each([0, 25_000, TIMEOUT_MS])("other nodes serve the chunks of an owner whose store fails after %d ms", async (ms) => {
  startNodes();
  const before = await all(IDS);
  asked = [];
  slowDown([OWNER], ms);
  faults.set(OWNER, new NodeError("io", "no store"));
  expect([...(await puts(30)), ...(await all(IDS))]).not.toContain(OWNER);
  expect([times(asked, OWNER), log]).toEqual([1, ["chunk server node0:1 is skipped until it responds again: no store"]]);
  slowDown([]);
  faults.clear();
  await pass(60_000);
  expect(await all(IDS)).toEqual(before);
});

test("a chunk reaches another host although the owner and its many child processes lack the store", async () => {
  const children = Array.from({ length: 16 }, (_, i) => `a:${i + 2}`);
  router.setServers([...children, "b:2"].map((address) => ({ name: address, address, takesUploads: true })));
  router.owner = "a:1";
  await puts(17);
  for (const address of [OWNER, ...children]) faults.set(address, new NodeError("io"));
  expect(new Set(await all(IDS))).toEqual(new Set(["b:2"]));
});

test("the retry of a timeout at the owner goes to another server", async () => {
  startNodes();
  const id = IDS[(await all(IDS)).indexOf(OWNER)];
  faults.set(OWNER, "hangs");
  await expect(transfer(id)).rejects.toThrow("no response");
  expect(await transfer(id)).not.toBe(OWNER);
});

test("[TRANSFER-2] a timeout at the owner fails nothing if other nodes are faster", async () => {
  startNodes();
  const id = IDS[(await all(IDS)).indexOf(OWNER)];
  faults.set(OWNER, "hangs");
  isOvertaken = true;
  expect(await transfer(id)).not.toBe(OWNER);
});

test("if the store is down for all, the owner's error stands, and no server is blamed", async () => {
  const [, ...others] = startNodes();
  const id = IDS[(await all(IDS)).indexOf(OWNER)];
  slowDown([OWNER], 25_000);
  faults.set(OWNER, new NodeError("io", "no store"));
  for (const server of others) faults.set(server, "hangs");
  asked = [];
  await expect(transfer(id)).rejects.toThrow("no store");
  expect([asked.length, log]).toEqual([3, []]);
});
