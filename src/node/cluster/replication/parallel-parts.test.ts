/** The parts of a large entry on their way to a real etcd. A reader must get the whole entry or nothing, whatever fails in between. */
import { afterAll, expect, spyOn, test } from "bun:test";
import { until } from "#test/support/deadline.ts";
import { cleanUp, tempDirectory } from "#test/support/resources.ts";
import { EtcdClient } from "../etcd/client.ts";
import { GrpcError, UNAVAILABLE } from "../etcd/grpc.ts";
import { EtcdQuota } from "../layout/etcd-quota.ts";
import { logKey } from "../layout/key-layout.ts";
import { startEtcd } from "../testing/etcd.ts";
import { PARALLEL_PARTS_MAX, ParallelParts } from "./parallel-parts.ts";
import { BATCH_MAX_BYTES, TenantLog, type TenantLogOptions } from "./tenant-log.ts";

const nothing = (): void => undefined;
const servers: { etcd: EtcdClient; process: Bun.Subprocess }[] = [];
afterAll(async () => {
  for (const { etcd, process } of servers) {
    etcd.close();
    process.kill("SIGKILL");
    await process.exited;
  }
  await cleanUp();
});

async function start(options: string[] = []): Promise<EtcdClient> {
  const { url, process } = await startEtcd(tempDirectory("etcd-"), options);
  const etcd = new EtcdClient({ endpoints: [url] });
  servers.push({ etcd, process });
  await until(async () => (await etcd.get("any").catch(nothing)) === null, "etcd");
  return etcd;
}

const etcd = await start();

/** The limit of a node on a fast link, however slow this machine is. */
function fastLink(): ParallelParts {
  const parts = new ParallelParts();
  let inFlight = 0;
  Object.defineProperty(parts, "free", { get: () => PARALLEL_PARTS_MAX - inFlight });
  parts.run = (count, send) => {
    inFlight += count;
    return send().finally(() => (inFlight -= count));
  };
  return parts;
}

/** Opens the tenant's log as a new owner does, or with `epoch` as one that reloads the tenant. */
async function open(tenant: string, options: Partial<TenantLogOptions> = {}): Promise<{ log: TenantLog; epoch: number }> {
  const client = options.etcd ?? etcd;
  const epoch = options.epoch ?? (await client.txn([], [{ put: `owner/${tenant}`, value: "me" }])).revision;
  const stored = await client.get(`~head/${tenant}`);
  const head = stored && Buffer.from(stored.value).toString();
  const etcdQuota = { isFull: false, refused: nothing, require: nothing };
  const fixed = { prefix: "", tenant, epoch, head, isOwner: () => true, onLost: nothing };
  return { log: new TenantLog({ ...fixed, etcd, etcdQuota, parallelParts: fastLink(), ...options }), epoch };
}

/** Queues an entry whose bytes are all `fill`. */
function append(log: TenantLog, tenant: string, { seq = 1, parts = 17, fill = 1 } = {}): void {
  const value = new Uint8Array(BATCH_MAX_BYTES).fill(fill);
  const puts = Array.from({ length: parts }, (_, part) => ({ put: logKey({ tenant, namespace: "n", seq, part, parts }), value }));
  log.pushEntry(puts, "n");
}

async function moveHead(log: TenantLog): Promise<void> {
  log.push({ put: "any-change", value: "" });
  await log.barrier();
}

/** The tenant's parts in the order of their writing. */
async function storedParts(tenant: string, client = etcd): Promise<{ name: string; fill: number }[]> {
  const { values } = await client.list(`~log/${tenant}/`);
  return values.sort((a, b) => a.modRevision - b.modRevision).map(({ key, value }) => ({ name: key.split("/")[4], fill: value[0] }));
}

/** Counts the transactions in each run of overlapping ones. */
function countRounds(): { rounds: number[] } & Disposable {
  const txn = etcd.txn.bind(etcd);
  const rounds: number[] = [];
  let inFlight = 0;
  const spy = spyOn(etcd, "txn").mockImplementation((...request) => {
    if (inFlight++ === 0) rounds.push(0);
    rounds[rounds.length - 1]++;
    return txn(...request).finally(() => inFlight--);
  });
  return { rounds, [Symbol.dispose]: () => spy.mockRestore() };
}

test("a mebibyte takes two round trips, and neither its last part nor the next entry travels with the leading parts", async () => {
  const { log } = await open("rounds");
  await moveHead(log);
  using counted = countRounds();
  append(log, "rounds");
  append(log, "rounds", { seq: 2, parts: 4, fill: 2 });
  await log.barrier();
  expect(counted.rounds).toEqual([16, 1, 3, 1]);
  const stored = await storedParts("rounds");
  expect(stored.map(({ fill }) => fill).join("")).toBe("1".repeat(17) + "2".repeat(4));
  expect([stored[16].name, stored[20].name]).toEqual(["16-17", "3-4"]);
});

test("[CLUSTER-3] a former owner stores no leading part", async () => {
  const { log } = await open("fenced");
  await moveHead(log);
  await open("fenced");
  append(log, "fenced");
  await log.barrier();
  expect([log.ended, log.has(log.position), await storedParts("fenced")]).toEqual([true, false, []]);
});

test("[CLUSTER-1] a part that reaches etcd late does not overwrite one that was written after a reload under the same epoch", async () => {
  const { log, epoch } = await open("late");
  await moveHead(log);
  const txn = etcd.txn.bind(etcd);
  const late: Parameters<typeof txn>[] = [];
  using spy = spyOn(etcd, "txn").mockImplementation(async (...request) => {
    late.push(request);
    throw new GrpcError(UNAVAILABLE, "timed out");
  });
  append(log, "late", { parts: 4, fill: 1 });
  log.end();
  expect(late).toHaveLength(3);
  // The late parts arrive again after each transaction of the next log.
  spy.mockImplementation(async (...request) => {
    const result = await txn(...request);
    for (const earlier of late) await txn(...earlier);
    return result;
  });
  const { log: next } = await open("late", { epoch });
  append(next, "late", { parts: 4, fill: 2 });
  await next.barrier();
  expect((await storedParts("late")).map(({ fill }) => fill)).toEqual([2, 2, 2, 2]);
});

test("[CLUSTER-1] if one leading part is lost, the last part waits until it was sent again", async () => {
  const { log } = await open("lost");
  await moveHead(log);
  using _spy = spyOn(etcd, "txn").mockRejectedValueOnce(new GrpcError(UNAVAILABLE, "timed out"));
  append(log, "lost", { parts: 4 });
  await log.barrier();
  expect((await storedParts("lost")).map(({ name }) => name)).toEqual(["0-4", "1-4", "2-4", "3-4"]);
});

test("[CLUSTER-1] an entry that etcd fills up with is not confirmed, and another of the same keys replaces all its parts", async () => {
  const small = await start([`--quota-backend-bytes=${2 * 1024 * 1024}`]);
  const logger = { debug: nothing, info: nothing, warn: nothing, error: nothing };
  const etcdQuota = new EtcdQuota({ etcd: small, probeKey: "probe", isMaker: () => true, logger });
  try {
    const ballast = Array.from({ length: 16 }, (_, i) => ({ put: `ballast/${i}`, value: new Uint8Array(BATCH_MAX_BYTES) }));
    for (const put of ballast) await small.txn([], [put]);
    const { log, epoch } = await open("full", { etcd: small, etcdQuota });
    await moveHead(log);
    // etcd sees its size only when it commits its backend, ten times a second.
    const txn = small.txn.bind(small);
    const slowed = spyOn(small, "txn").mockImplementation((...request) => Bun.sleep(250).then(() => txn(...request)));
    append(log, "full", { parts: 22, fill: 1 });
    await log.barrier();
    slowed.mockRestore();
    const left = (await storedParts("full", small)).map(({ name }) => name);
    expect([log.ended, log.has(log.position), left.includes("0-22"), left.includes("21-22")]).toEqual([true, false, true, false]);

    await small.txn([], [{ remove: "ballast/", end: "ballast0" }]);
    await until(() => !etcdQuota.isFull, "etcd to have space");
    const { log: next } = await open("full", { etcd: small, etcdQuota, epoch });
    append(next, "full", { parts: 22, fill: 2 });
    await next.barrier();
    const stored = await storedParts("full", small);
    expect([next.has(next.position), stored.at(-1)?.name]).toEqual([true, "21-22"]);
    expect(stored.map(({ fill }) => fill).join("")).toBe("2".repeat(22));
  } finally {
    etcdQuota.stop();
  }
}, 120_000);

test("all tenants of a node share the limit, and one that finds it reached still sends one transaction at a time", async () => {
  const parallelParts = fastLink();
  const logs = await Promise.all(["a", "b", "c"].map(async (tenant) => ({ tenant, ...(await open(tenant, { parallelParts })) })));
  for (const { log } of logs) await moveHead(log);
  using counted = countRounds();
  for (const { log, tenant } of logs) append(log, tenant);
  expect(counted.rounds).toEqual([PARALLEL_PARTS_MAX + 2]);
  for (const { log } of logs) await log.barrier();
  for (const { tenant } of logs) expect(await storedParts(tenant)).toHaveLength(17);
});

test("the limit doubles on a fast link, halves on a slow one, and starts over after a failure", async () => {
  let nowMs = 0;
  using _clock = spyOn(performance, "now").mockImplementation(() => nowMs);
  const parts = new ParallelParts();
  const limitsAfter = async (rounds: number, ms: number, isStored = true): Promise<number[]> => {
    const limits: number[] = [];
    while (limits.length < rounds) {
      await parts.run(parts.free, async () => {
        expect(parts.free).toBe(0);
        nowMs += ms;
        return isStored;
      });
      limits.push(parts.free);
    }
    return limits;
  };
  expect(await limitsAfter(5, 30)).toEqual([2, 4, 8, 16, 16]);
  expect(await limitsAfter(5, 500)).toEqual([8, 4, 2, 1, 1]);
  expect(await limitsAfter(4, 30)).toEqual([2, 4, 8, 16]);
  expect(await limitsAfter(1, 30, false)).toEqual([1]);
});
