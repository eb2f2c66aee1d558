// @needs build
/** kill -9 of a busy node process. Acknowledged changes survive, the others are complete or absent, and none is applied twice. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createTenant } from "#common/pki/cluster.ts";
import type { Bump } from "#common/protocol/messages.ts";
import { inodeKey, regionKey } from "#common/protocol/model/record-keys.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { randomSessionId } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { freePort } from "#test/support/free-port.ts";
import { KISEKI } from "#test/support/resources.ts";

const NS = "default";
/** Deltas in flight at any time. */
const WIDTH = 32;
const START_WAIT_MS = 15_000;
/** Set KISEKI_CRASH_ROUNDS for a longer run. */
const ROUNDS = Number(process.env.KISEKI_CRASH_ROUNDS ?? 5);
const KILL_AFTER_MAX_MS = 1_500;
const START_KILL_MAX_MS = 600;
const TEST_TIMEOUT_MS = 60_000 + ROUNDS * 10_000;

let directory: string;
let dataDir: string;
const spawned: Bun.Subprocess[] = [];
beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), "kiseki-crash-"));
  dataDir = join(directory, "data");
});
afterEach(async () => {
  // Only a failed test leaves a process behind.
  for (const child of spawned.splice(0)) {
    child.kill("SIGKILL");
    await child.exited;
  }
  rmSync(directory, { recursive: true });
});

function spawnNode(listen: string) {
  const child = Bun.spawn([KISEKI, "serve", "--data-dir", dataDir, "--listen", listen, "--log-level", "error"], {
    stdout: "pipe",
    stderr: "inherit",
  });
  spawned.push(child);
  return child;
}

async function serve(listen: string) {
  rmSync(join(dataDir, "listen"), { force: true });
  const child = spawnNode(listen);
  const deadline = performance.now() + START_WAIT_MS;
  while (!existsSync(join(dataDir, "listen"))) {
    if (child.exitCode !== null) throw new Error(`the node did not start (exit ${child.exitCode})`);
    if (performance.now() > deadline) throw new Error("the node did not start in time");
    await Bun.sleep(20);
  }
  return { child, address: readFileSync(join(dataDir, "listen"), "utf8").trim() };
}

async function verify(): Promise<{ exitCode: number; output: string }> {
  const child = Bun.spawn([KISEKI, "serve", "--data-dir", dataDir, "--verify"], { stdout: "pipe", stderr: "pipe" });
  const output = await new Response(child.stdout).text();
  return { exitCode: await child.exited, output };
}

async function makeClient(address: string): Promise<NodeClient> {
  const pki = join(dataDir, "pki");
  const { ca, cert, key } = await createTenant(pki, `tenant-${crypto.randomUUID().slice(0, 8)}`, 1);
  const client = new NodeClient({
    addrs: [address],
    tls: { ca, cert, key },
    sessionId: randomSessionId(),
    role: "meta",
    clientVersion: "test",
    requestTimeoutMs: 60_000,
    connectTimeoutMs: 5_000,
  });
  await client.connect();
  return client;
}

function chunkBody(n: number): Uint8Array {
  return new Uint8Array(50_000 + n).fill(n & 0xff);
}
function chunkId(n: number): Uint8Array {
  const id = new Uint8Array(32).fill(0xc0);
  new DataView(id.buffer).setUint32(0, n * 2_654_435_761);
  return id;
}

test(
  "[ATOMIC-4] acknowledged work survives, and what the client sends again is applied once",
  async () => {
    let { child, address } = await serve(`127.0.0.1:${await freePort()}`);
    const client = await makeClient(address);
    const granted: number[] = [];
    const acknowledged = new Set<number>();
    let applied = 0;
    let lastId = 0;
    let stopped = false;
    let inFlightAtKill = 0;
    const inFlight = new Set<number>();
    const bump: Bump = { ino: 1, links: 0, entries: 1, mtimeSec: 0, mtimeNsec: 0 };

    const work = async (worker: number) => {
      while (!stopped) {
        const { first } = (await client.call("inoGrant", { ns: NS, count: 1 })).response;
        granted.push(first);
        const id = ++lastId;
        inFlight.add(id);
        const chunks = worker % 8 === 0 ? [chunkId(first)] : [];
        if (chunks.length > 0) await client.call("chunkPut", { id: chunkId(first) }, { body: [chunkBody(first)] });
        const puts = [
          { key: inodeKey(first), link: 0, chunks: [], value: new Uint8Array(200).fill(first & 0xff) },
          { key: regionKey(first, 0), link: 0, chunks, value: new Uint8Array(50).fill(first & 0xff) },
        ];
        const delta = makeDelta(id, { puts, bumps: [bump], durable: worker % 4 === 1, resolvedBelow: Math.min(...inFlight) });
        const { response } = await client.call("commit", { ns: NS, delta });
        inFlight.delete(id);
        expect(response.ok).toBeTrue();
        acknowledged.add(first);
        applied++;
      }
    };
    const workers = Array.from({ length: WIDTH }, (_, i) => work(i));
    for (let round = 0; round < ROUNDS; round++) {
      const before = applied;
      // Long enough to hit any point of a database commit or journal rotation (50 ms to 1 s after a delta).
      await Bun.sleep(Math.random() * KILL_AFTER_MAX_MS);
      while (applied < before + 100) await Bun.sleep(5);
      inFlightAtKill += inFlight.size;
      child.kill("SIGKILL");
      await child.exited;
      // Also kill the node during startup, while it replays the journal.
      const starting = spawnNode(address);
      await Bun.sleep(Math.random() * START_KILL_MAX_MS);
      starting.kill("SIGKILL");
      await starting.exited;
      ({ child, address } = await serve(address));
    }
    const before = applied;
    while (applied < before + 100) await Bun.sleep(5);
    stopped = true;
    await Promise.all(workers);

    // The test proves nothing unless some deltas were in flight at a kill.
    expect(inFlightAtKill).toBeGreaterThan(0);
    expect(new Set(granted).size).toBe(granted.length);
    const numbers = [...acknowledged];
    for (let i = 0; i < numbers.length; i += 1_000) {
      const part = numbers.slice(i, i + 1_000);
      const { records } = (await client.call("get", { ns: NS, keys: part.map(inodeKey) })).response;
      expect(records.every((record, index) => record?.value[0] === ((part[index] ?? 0) & 0xff))).toBeTrue();
    }
    const { counters } = (
      await client.call("list", {
        ns: NS,
        dir: 1,
        after: new Uint8Array(0),
        limit: 1,
        inodes: false,
        want: { lease: false, region0MaxBytes: 0 },
        leaseDir: false,
      })
    ).response;
    expect(counters).toMatchObject({ entries: applied, bumps: applied });
    client.abandon();

    child.kill("SIGTERM");
    expect(await child.exited).toBe(0);
    const report = await verify();
    expect(report).toMatchObject({ exitCode: 0, output: expect.stringContaining(" 0 damages") });
  },
  TEST_TIMEOUT_MS,
);

test("on SIGTERM, requests in flight get their responses", async () => {
  const { child, address } = await serve("127.0.0.1:0");
  const client = await makeClient(address);
  const delta = (id: number) =>
    makeDelta(id, { puts: [{ key: inodeKey(id), link: 0, chunks: [], value: new Uint8Array(100) }], durable: true });
  let responses = 0;
  for (let id = 1; id <= 200; id++) {
    client.call("commit", { ns: NS, delta: delta(id) }).then(
      () => responses++,
      () => {},
    );
  }
  await client.call("ping", {});
  child.kill("SIGTERM");
  expect(await child.exited).toBe(0);
  await until(() => !client.connected, "the end of the connection");
  client.abandon();
  expect(responses).toBeGreaterThan(0);
  expect(existsSync(join(dataDir, "listen"))).toBeFalse();
  expect((await verify()).exitCode).toBe(0);
});

test("a second node cannot use the same data directory", async () => {
  const { child } = await serve("127.0.0.1:0");
  const second = Bun.spawn([KISEKI, "serve", "--data-dir", dataDir, "--listen", "127.0.0.1:0"], { stderr: "pipe" });
  expect(await new Response(second.stderr).text()).toMatch(/^kiseki: .*in use by another kiseki serve\n$/);
  expect(await second.exited).toBe(1);
  child.kill("SIGTERM");
  expect(await child.exited).toBe(0);
});
