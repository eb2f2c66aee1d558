import { afterAll, beforeEach, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { StagedDataset } from "#client/staging/reports.ts";
import { createLogger } from "#common/log.ts";
import { LatencyHistogram } from "#common/metrics/latency-histogram.ts";
import { until } from "#test/support/deadline.ts";
import { freePort } from "#test/support/free-port.ts";
import { ControlClient, ControlUnreachable } from "./client.ts";
import {
  ControlError,
  type ControlTarget,
  type StageControlOptions,
  type StageEvent,
  type StagingControl,
  UNKNOWN_ROUTE,
} from "./control.ts";
import { type ControlServer, serveControl, serveMetrics } from "./server.ts";
import type { CacheStats } from "./stats.ts";

const log = createLogger("fatal");
const describe = (error: unknown) => ({ message: (error as Error).message, exitStatus: 1 });
const directory = mkdtempSync(join(tmpdir(), "kiseki-control-"));
afterAll(() => rmSync(directory, { recursive: true, force: true }));

const latency = { l1: new LatencyHistogram(), l2: new LatencyHistogram(), canonical: new LatencyHistogram() };
latency.l2.observe(3);

class Staging implements StagingControl {
  readonly staged: StagedDataset[] = [];
  cancelled = 0;
  /** "/slow" never completes, and "/bad" fails. */
  async stage(path: string, { signal, timeoutMs, onProgress }: StageControlOptions): Promise<void> {
    onProgress({ files: 2, bytes: 20, filesDone: 1, bytesDone: 10, walked: true });
    if (path === "/bad") throw new Error("/bad: no such file");
    if (timeoutMs !== undefined) throw new Error(`${path}: not staged within ${timeoutMs} ms`);
    if (path === "/slow") {
      await new Promise<void>((_, reject) => {
        signal.addEventListener("abort", () => {
          this.cancelled++;
          reject(signal.reason);
        });
      });
    }
    this.staged.push({ path, state: "complete", files: 2, bytes: 20, stagedAt: new Date(0).toISOString() });
  }
  datasets(): readonly StagedDataset[] {
    return this.staged;
  }
  async release(path: string): Promise<number> {
    const index = this.staged.findIndex((dataset) => dataset.path === path);
    if (index < 0) throw new ControlError("not_found", `${path} is not staged`);
    this.staged.splice(index, 1);
    return 20;
  }
}

function stats(staging: Staging): CacheStats {
  return {
    version: "1.0.0",
    pid: process.pid,
    kind: "stage",
    mountpoint: null,
    tenant: "t",
    startedAt: new Date(0).toISOString(),
    pool: { id: "0".repeat(32), path: directory, encrypted: false },
    mode: "pinned",
    reads: { l1Hits: 1, l2Hits: 2, misses: 3, bypasses: 4 },
    latency: { l1: latency.l1.snapshot(), l2: latency.l2.snapshot(), canonical: latency.canonical.snapshot() },
    l1: { maxBytes: 100, bytes: 50, entries: 5, evictions: 6 },
    l2: {
      maxBytes: 1_000,
      bytes: 500,
      pinnedBytes: 20,
      entries: 7,
      insertions: 8,
      dropped: 9,
      queued: 4,
      refused: 3,
      evictions: 10,
      faults: { crc: 11 },
      outOfUse: null,
    },
    policy: { mode: "pinned" },
    datasets: [...staging.staged],
    node: {
      lies: 3,
      connected: false,
      lostSince: "2026-01-01T00:00:00.000Z",
      refusal: null,
      credentialsExpire: "2036-01-01T00:00:00.000Z",
      credentialsState: "valid",
      renewalFailure: null,
    },
    transport: {
      fabric: "net",
      openPaths: 1,
      fabricTransfers: 5,
      fabricBytes: 5_000,
      tlsTransfers: 2,
      tlsBytes: 200,
      fallbacks: 1,
      otherNodes: 2,
      detours: 1,
    },
    wipes: { request: 1 },
    exclusive: { held: 7, recalled: 2, refused: 1, unsent: 3, lost: 0 },
  };
}

let count = 0;
let staging: Staging;
let ended = 0;
let handedTo = "";

/** Uses a path that exceeds the length limit of a socket address. */
function serve(more: Partial<ControlTarget> = {}): { path: string; server: ControlServer; client: ControlClient } {
  const pool = join(directory, "p".repeat(120), String(count++));
  mkdirSync(pool, { recursive: true });
  const path = join(pool, "control.sock");
  const target: ControlTarget = {
    kind: "stage",
    stats: () => stats(staging),
    wipe: async () => ({ l1Bytes: 1, l2Bytes: 2, datasets: 0 }),
    staging: () => staging,
    handOver: async (socket) => {
      handedTo = socket;
    },
    end: () => {
      ended++;
    },
    ...more,
  };
  return { path, server: serveControl(path, target, { log, describe }), client: new ControlClient(path) };
}

beforeEach(() => {
  staging = new Staging();
  ended = 0;
});

async function eventsOf(events: AsyncIterable<StageEvent>): Promise<StageEvent[]> {
  const all: StageEvent[] = [];
  for await (const event of events) all.push(event);
  return all;
}

test("the socket is private to its owner, and is deleted on close", async () => {
  const { path, server, client } = serve();
  expect(statSync(path).mode & 0o777).toBe(0o600);
  expect(await client.stats()).toEqual(stats(staging));
  expect(await client.status()).toMatchObject({ kind: "stage", tenant: "t", datasets: [] });
  await server.close();
  expect(readdirSync(join(path, ".."))).toEqual([]);
  await expect(client.stats()).rejects.toBeInstanceOf(ControlUnreachable);
});

test("replaces the stale socket of a dead process", async () => {
  const { path, server } = serve();
  await server.close();
  writeFileSync(path, "");
  const again = serveControl(path, { kind: "mount", stats: () => stats(staging), wipe: fails, staging: fails }, { log, describe });
  expect((await new ControlClient(path).stats()).pid).toBe(process.pid);
  await again.close();
});

function fails(): never {
  throw new ControlError("conflict", "not in this state");
}

test("the socket and the TCP port give the same numbers to Prometheus", async () => {
  const { server, client } = serve();
  const port = await freePort();
  const tcp = serveMetrics({ host: "127.0.0.1", port }, { stats: () => stats(staging) }, log);
  expect(() => serveMetrics({ host: "127.0.0.1", port }, { stats: () => stats(staging) }, log)).toThrow(`port ${port}`);
  const text = await client.metrics();
  expect(await (await fetch(`http://127.0.0.1:${port}/metrics`)).text()).toBe(text);
  expect((await fetch(`http://127.0.0.1:${port}/stats`)).status).toBe(404);
  expect((await fetch(`http://127.0.0.1:${port}/wipe`, { method: "POST", body: "{}" })).status).not.toBe(200);
  await tcp.close();
  await server.close();
  const lines = text.split("\n");
  for (const line of [
    'kiseki_cache_hits_total{tier="l1"} 1',
    'kiseki_cache_hits_total{tier="l2"} 2',
    "kiseki_cache_misses_total 3",
    "kiseki_cache_bypasses_total 4",
    'kiseki_cache_size_bytes{tier="l2"} 500',
    'kiseki_cache_faults_total{kind="crc"} 11',
    'kiseki_cache_evictions_total{tier="l1"} 6',
    'kiseki_cache_read_duration_seconds_bucket{tier="l2",le="0.002048"} 0',
    'kiseki_cache_read_duration_seconds_bucket{tier="l2",le="0.004096"} 1',
    'kiseki_cache_read_duration_seconds_bucket{tier="l2",le="+Inf"} 1',
    'kiseki_cache_read_duration_seconds_sum{tier="l2"} 0.003',
    'kiseki_cache_wipes_total{reason="request"} 1',
  ]) {
    expect(lines).toContain(line);
  }
});

test("staging reports progress, then completion", async () => {
  const { server, client } = serve();
  const events = await eventsOf(client.stage({ path: "/a" }, new AbortController().signal));
  expect(events.map(({ type }) => type)).toEqual(["progress", "done"]);
  expect((await client.status()).datasets.map(({ path }) => path)).toEqual(["/a"]);
  await server.close();
});

test("a staging failure is the last event", async () => {
  const { server, client } = serve();
  const events = await eventsOf(client.stage({ path: "/bad" }, new AbortController().signal));
  expect(events.at(-1)).toMatchObject({ type: "failed", error: { message: "/bad: no such file", exitStatus: 1 } });
  await server.close();
});

test("a client that disconnects cancels staging, and a timeout is passed on", async () => {
  const { server, client } = serve();
  const leave = new AbortController();
  const leaving = (async () => {
    for await (const { type } of client.stage({ path: "/slow" }, leave.signal)) if (type === "progress") leave.abort();
  })();
  await expect(leaving).rejects.toThrow();
  await leaving.catch(() => undefined);
  await until(() => staging.cancelled > 0);
  const events = await eventsOf(client.stage({ path: "/slow", timeoutSeconds: 0.01 }, new AbortController().signal));
  expect(events.at(-1)).toMatchObject({ type: "failed", error: { message: "/slow: not staged within 10 ms" } });
  await server.close();
});

test("releases one dataset or all of them, after which the daemon exits", async () => {
  const { server, client } = serve();
  for (const path of ["/a", "/b", "/c"]) await eventsOf(client.stage({ path }, new AbortController().signal));
  expect(await client.release({ path: "/b" })).toEqual({ released: ["/b"], bytes: 20, ends: false });
  await expect(client.release({ path: "/b" })).rejects.toThrow("/b is not staged");
  expect(await client.release({ all: true })).toEqual({ released: ["/a", "/c"], bytes: 40, ends: true });
  await until(() => ended > 0);
  await server.close();
});

test("only a staging daemon hands over the pool's lock", async () => {
  const { server, client } = serve();
  await client.handOver("adopt-17.sock");
  expect(handedTo).toBe("adopt-17.sock");
  await expect(client.handOver("../../elsewhere")).rejects.toBeInstanceOf(ControlError);
  await server.close();
});

test("malformed requests are refused without side effects", async () => {
  const { path, server, client } = serve();
  const short = join("/tmp", `kiseki-control-${process.pid}`);
  rmSync(short, { force: true });
  await Bun.$`ln -s ${join(path, "..")} ${short}`;
  const unix = join(short, "control.sock");
  const ask = async (to: string, init: BunFetchRequestInit = {}) => (await fetch(`http://kiseki${to}`, { ...init, unix })).status;
  expect(await ask("/stage", { method: "POST", body: "{" })).toBe(400);
  expect(await ask("/stage", { method: "POST", body: JSON.stringify({ path: "relative" }) })).toBe(400);
  expect(await ask("/stage", { method: "POST", body: "x".repeat(100_000) })).toBe(413);
  expect(await ask("/release", { method: "POST", body: "{}" })).toBe(400);
  expect(await ask("/elsewhere")).toBe(404);
  expect(await ask("/wipe")).toBe(404);
  expect((await client.stats()).pid).toBe(process.pid);
  rmSync(short);
  await server.close();
});

test("the text for an unknown route is the one that released commands recognize", () => {
  expect(UNKNOWN_ROUTE).toBe("no such request");
});
