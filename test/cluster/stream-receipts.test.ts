/** A mount uploads to all nodes, and brings their receipts to the tenant's owner in few requests. No acknowledged byte depends on a receipt. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { ControlClient } from "#client/control/client.ts";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { CHUNK_ID_BYTES, MIB, RECEIPT_BYTES } from "#common/protocol/limits.ts";
import type { Check, ChunkReceipt } from "#common/protocol/messages.ts";
import { markedChunkId } from "#common/protocol/model/chunk-ids.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, declareFault, KISEKI, runOk, TestMount, tempDirectory } from "../support/harness.ts";
import { scrape } from "../support/monitoring/metrics.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { connect, identityIn, newSessionId, outcomeOf } from "../support/node/modified-client.ts";
import { Dialog } from "../support/run.ts";

const REQUESTS_PER_GIB_MAX = 80;
/** Heartbeats depend on time, and the owner of three nodes is also a chunk server. */
const UNCOUNTED = /operation="(ping|chunkPut)"/;
/** Copies a file, and calls fsync when it reads a line. */
const WRITER = `
import os, sys
fd = os.open(sys.argv[2], os.O_WRONLY | os.O_CREAT)
os.write(fd, open(sys.argv[1], "rb").read())
print("written", flush=True)
input()
os.fsync(fd)
print("synced", flush=True)`;

let cluster: TestCluster;
let grant: string;
const metricsPorts = new Map<string, number>();

const asTenant = async (tenant: string, ...args: string[]): Promise<string> =>
  await runOk(KISEKI, [...args, "--data-addr", cluster.addr, "--credentials", await cluster.credentials(tenant)]);
const mountGrant = (): Promise<TestMount> => TestMount.mount({ addr: cluster.addr, credentials: async () => grant });

beforeAll(async () => {
  for (const name of ["a", "b", "c"]) metricsPorts.set(name, await freePort());
  // A failover on a busy machine would move the counted requests to another node.
  cluster = await TestCluster.start({ init: ["--lease", "30s"], serve: (name) => ["--http", `127.0.0.1:${metricsPorts.get(name)}`] });
  await (await TestMount.mount(cluster)).unmount();
  const pki = join(cluster.node("a").dataDir, "pki");
  await asTenant("t", "tenant", "limit", "t", "--namespace", "default", "--bytes", "1T", "--ca", pki);
  grant = (await issueGrantFile(cluster.node("a"), await cluster.credentials("t"))).file;
});
afterAll(cleanUp);

/** The requests of the mount's session during `work`, by operation. Heartbeats depend on time, and are left out. */
async function ownerRequests({ path }: TestMount, work: () => Promise<unknown>): Promise<Record<string, number>> {
  const read = async () => (await new ControlClient(findRuntimeEntry(path)?.control ?? "").activity()).node.operations;
  const before = await read();
  await work();
  const counts = Object.entries(await read()).map(([op, { latency }]) => [op, latency.count - (before[op]?.latency.count ?? 0)] as const);
  return Object.fromEntries(counts.filter(([op, count]) => count > 0 && op !== "ping"));
}

/** Of mounts and of other nodes, as the owner counts them. */
async function allRequests(owner: string): Promise<number> {
  const lines = (await scrape(metricsPorts.get(owner) ?? 0)).split("\n");
  const counts = lines.filter((line) => line.startsWith("kiseki_node_request_duration_seconds_count") && !UNCOUNTED.test(line));
  return counts.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
}

test("a stream with a grant and under a quota costs the owner at most 80 requests for each GiB", async () => {
  await using mount = await mountGrant();
  await runOk("sh", ["-c", "echo first > stream && sync stream"], { cwd: mount.path });
  const write = ["if=/dev/urandom", `of=${mount.path}/stream`, "bs=1M", "count=512", "conv=fsync,notrunc"];
  const owner = await cluster.owner();
  const before = await allRequests(owner);
  await ownerRequests(mount, () => runOk("dd", write, { timeoutMs: 180_000 }));
  expect(2 * ((await allRequests(owner)) - before)).toBeWithin(16, REQUESTS_PER_GIB_MAX + 1);
  expect(JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"])).transport.otherNodes).toBeGreaterThan(0);
  const { clients } = (await (await connect(cluster.addr, identityIn(await cluster.credentials("t")))).call("clientList", { all: false }))
    .response;
  expect(clients.some(({ receivedBytes }) => receivedBytes >= 512 * MIB)).toBeTrue();
});

test("[BUFFER-2] the receipts of small files go with their batch, in one request", async () => {
  await using mount = await mountGrant();
  const source = tempDirectory("small-");
  for (let i = 0; i < 48; i++) writeFileSync(join(source, `${i}`), randomBytes(110_000));
  const script = `mkdir small && ls "${source}" | xargs -P 16 -I @ cp "${source}/@" small/ && sync small`;
  const requests = await ownerRequests(mount, () => runOk("sh", ["-c", script], { cwd: mount.path }));
  expect(requests.chunkReceipts).toBeWithin(1, (requests.commit ?? 0) + 1);
  await using other = await mountGrant();
  await runOk("diff", ["-r", source, join(other.path, "small")]);
});

test("[GRANT-1] a commit's receipts give access to their own chunks only, and only if the delta is applied", async () => {
  const [tls, sessionId] = [identityIn(grant), newSessionId()];
  const session = await connect(cluster.addr, tls, { sessionId });
  const owner = await cluster.owner();
  const addr = [...cluster.nodes].find(([name]) => name !== owner)?.[1].addr ?? "";
  const server = await connect(addr, tls, { sessionId, role: "chunks" });
  const upload = async (): Promise<ChunkReceipt> => {
    const id = markedChunkId(randomBytes(CHUNK_ID_BYTES), "default");
    return { id, receipt: (await server.call("chunkPut", { id }, { body: [randomBytes(1_000)] })).response.receipt.slice() };
  };
  const [first, second] = [await upload(), await upload()];
  const key = regionKey(2 ** 30, 0);
  const commit = (id: number, receipts: ChunkReceipt[], checks: Check[] = []) => {
    const puts = [{ key, link: 0, chunks: [first.id], value: Uint8Array.of(7) }];
    return session.call("commit", { ns: "default", delta: makeDelta(id, { checks, puts }), receipts });
  };
  const reads = () => Promise.all([first, second].map(({ id }) => outcomeOf(session.call("chunkGet", { id, offset: 0, length: 1 }))));
  const forged = [randomBytes(RECEIPT_BYTES), second.receipt].map((receipt) => [second, { ...first, receipt }]);
  for (const receipts of [[], [second], ...forged]) expect(await outcomeOf(commit(1, receipts))).toBe("missing_chunk");
  expect((await commit(2, [first, second], [{ kind: "present", key }])).response.ok).toBeFalse();
  expect(await reads()).toEqual(["not_found", "not_found"]);
  const again = await upload();
  Object.assign(first, await upload());
  for (const replayed of [false, true]) expect((await commit(3, [first, again])).response).toMatchObject({ ok: true, replayed });
  // The repeated commit has added no second hold.
  expect(await outcomeOf(session.call("chunkGet", { id: again.id, offset: 0, length: 1 }))).toBe("ok");
  await session.call("chunkRelease", { ids: [again.id] });
  expect(await outcomeOf(session.call("chunkGet", { id: again.id, offset: 0, length: 1 }))).toBe("not_found");
});

test.each([
  ["[WRITE-4]", "SIGCONT"],
  ["[CRASH-1]", "SIGKILL"],
] as const)(
  "%s a sweep deletes chunks between their upload and their commit, the mount gets %s, and nothing is lost",
  async (_, signal) => {
    declareFault();
    const tenant = signal.toLowerCase();
    await using mount = await TestMount.mount(cluster, { tenant });
    const store = join(dirname(cluster.file), "chunks", tenant);
    const stored = async (): Promise<number> => Number(await runOk("sh", ["-c", `find "${store}" -type f -size +4000k | wc -l`]));
    const source = join(tempDirectory("source-"), "file");
    // On a slow machine, the mount's timer may commit the chunks first.
    for (let swept = 0, round = 0; swept === 0; round++) {
      writeFileSync(source, randomBytes(24 * MIB));
      const before = await stored();
      const writer = new Dialog("python3", ["-c", WRITER, source, join(mount.path, `${round}`)]);
      expect(await writer.line()).toBe("written");
      await until(async () => (await stored()) === before + 6, "six chunks to be stored");
      const { pid } = mount;
      process.kill(pid, "SIGSTOP");
      await runOk("find", [store, "-type", "f", "-exec", "touch", "-d", "2 hours ago", "{}", "+"]);
      await asTenant(tenant, "gc");
      swept = before + 6 - (await stored());
      process.kill(pid, signal);
      writer.say("");
      expect([await writer.line(), await writer.end()]).toEqual(["synced", ""]);
      await using other = await TestMount.mount(cluster, { tenant });
      await runOk("cmp", [source, join(other.path, `${round}`)]);
      expect(round).toBeLessThan(5);
    }
  },
);
