/** Tests the client against a fake control socket of another release. */
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ControlClient } from "./client.ts";
import { ProcessTooOld } from "./control.ts";

const directory = mkdtempSync(join(tmpdir(), "control-client-"));
const socket = join(directory, "control.sock");
const dataset = { path: "/set", state: "verifying", files: 1, bytes: 2, stagedAt: null };
const latency = { counts: [], count: 0, sumSeconds: 0 };
const stats = {
  version: "9.0.0",
  pid: 1,
  kind: "gateway",
  mountpoint: null,
  tenant: "t",
  startedAt: "2030-01-01T00:00:00.000Z",
  pool: null,
  mode: "tiered",
  policy: {},
  reads: { l1Hits: 1, l2Hits: 2, misses: 3, bypasses: 4 },
  latency: { l1: latency, l2: latency, canonical: latency },
  l1: { maxBytes: 1, bytes: 0, entries: 0, evictions: 0 },
  l2: null,
  datasets: [dataset],
  wipes: {},
  node: {
    lies: 0,
    connected: true,
    lostSince: null,
    refusal: null,
    credentialsExpire: "",
    credentialsState: "valid",
    renewalFailure: null,
  },
  exclusive: null,
  transport: {
    fabric: null,
    openPaths: 0,
    fabricTransfers: 0,
    fabricBytes: 0,
    tlsTransfers: 0,
    tlsBytes: 0,
    fallbacks: 0,
    otherNodes: 0,
    detours: 0,
  },
  l3: { bytes: 5 },
};
const events = [
  { type: "hint", text: "slow disk" },
  { type: "done", dataset, seconds: 3 },
];
const server = Bun.serve({
  unix: socket,
  routes: {
    "/stats": () => Response.json(stats),
    "/stage": () => new Response(events.map((event) => `${JSON.stringify(event)}\n`).join("")),
    "/activity": () => Response.json({ version: "0.9.0" }),
    "/report": () => Response.json({ error: { code: "not_found", message: "no such request" } }, { status: 404 }),
    "/quota": () => Response.json({ tenant: "t", bytes: "unlimited" }),
    "/wipe": () => Response.json({ error: { code: "throttled", message: "try again in a minute" } }, { status: 429 }),
  },
});
const client = new ControlClient(socket);

afterAll(async () => {
  await server.stop(true);
  rmSync(directory, { recursive: true });
});

test("unknown sections and values of the statistics are passed on", async () => {
  expect(await client.stats()).toEqual(stats);
});

test("unknown events of staging are skipped", async () => {
  expect(await Array.fromAsync(client.stage({ path: "/set" }, new AbortController().signal))).toEqual([{ type: "done", dataset }]);
});

test("a process that is too old is told from one that is absent, and the error names the release to install", async () => {
  await expect(client.activity()).rejects.toBeInstanceOf(ProcessTooOld);
  await expect(client.activity()).rejects.toThrow(/runs kiseki 0\.9\.0, which is too old; install 0\.10\.0/);
  await expect(client.report()).rejects.toBeInstanceOf(ProcessTooOld);
});

test("an unknown error code keeps its message", async () => {
  await expect(client.wipe()).rejects.toThrow("try again in a minute");
});

test("a response that cannot be used is one line that names the field and the remedy", async () => {
  await expect(client.quota()).rejects.toMatchObject({
    name: "ControlError",
    message: "cannot parse the response of its process (bytes); use the kiseki binary of that process's release",
  });
});
