import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type AuditEvent, AuditLog } from "./audit-log.ts";
import { describeRequest } from "./audited-requests.ts";

const root = mkdtempSync(join(tmpdir(), "kiseki-audit-"));
afterAll(() => rmSync(root, { recursive: true }));

const newPath = (): string => join(mkdtempSync(join(root, "log-")), "audit.log");
const rethrow = (error: unknown): never => {
  throw error;
};

function event(serial: string, outcome: AuditEvent["outcome"] = "refused", port = 1): AuditEvent {
  return { who: { role: "grant", tenant: "t", serial }, from: `10.0.0.1:${port}`, action: "keyShred", outcome };
}

function linesOf(path: string): (AuditEvent & { suppressed?: number })[] {
  return readFileSync(path, "utf8")
    .trimEnd()
    .split("\n")
    .map((line) => JSON.parse(line));
}

test("[AUDIT-1] a flood is counted instead of written, and hides nobody else", () => {
  const path = newPath();
  const log = new AuditLog(path, rethrow);
  const stop = new AbortController();
  log.start(stop.signal);
  for (let port = 0; port < 10_000; port++) log.write(event("aa", "refused", port));
  log.write(event("bb"));
  log.write(event("aa", "ok"));
  stop.abort();
  const lines = linesOf(path);
  expect(lines.length).toBeLessThan(200);
  expect(lines.slice(-3, -1)).toMatchObject([event("bb"), event("aa", "ok")]);
  expect(lines.reduce((sum, { suppressed = 1 }) => sum + suppressed, 0)).toBe(10_002);
});

test("[AUDIT-1] the log rotates itself and keeps four files; after a rename it starts a new one", () => {
  const path = newPath();
  const log = new AuditLog(path, rethrow, 1_000);
  for (let i = 0; i < 100; i++) log.write(event("aa", "ok", i));
  const files = ["audit.log", "audit.log.1", "audit.log.2", "audit.log.3", "audit.log.4"];
  expect(readdirSync(join(path, "..")).sort()).toEqual(files);
  renameSync(path, `${path}-archived`);
  log.write(event("bb"));
  expect(linesOf(path)).toMatchObject([event("bb")]);
});

test("a log that cannot be written fails no request, and is reported once", () => {
  const errors: unknown[] = [];
  const log = new AuditLog(join(root, "missing/audit.log"), (error) => errors.push(error));
  for (const serial of ["aa", "bb"]) log.write(event(serial));
  expect(errors).toMatchObject([{ code: "ENOENT" }]);
});

test("a request's bytes are not logged", () => {
  const line = JSON.stringify(describeRequest("keyPut", { epoch: 2, wrapped: new Uint8Array(40).fill(9) }, null));
  expect(JSON.parse(line)).toEqual({ action: "keyPut", details: { epoch: 2 }, outcome: "ok" });
});

test("[AUDIT-1] the line of a refusal has at most 1 KiB, whichever field is long", () => {
  const path = newPath();
  const log = new AuditLog(path, rethrow);
  const long = "\u0001".repeat(100_000);
  const nested = Array(64).fill({ names: Array(64).fill(long.slice(0, 128)) });
  const fields = Object.fromEntries(Array.from({ length: 5_000 }, (_, i) => [`field${i}`, i]));
  const changes: Partial<AuditEvent>[] = [
    { reason: long },
    { details: { long } },
    { details: { nested } },
    { details: fields },
    { who: { role: "unknown", serial: long } },
  ];
  for (const change of [...changes, { details: { name: "short" } }]) log.write({ ...event("aa"), ...change });
  for (const line of readFileSync(path, "utf8").split("\n")) expect(Buffer.byteLength(line)).toBeLessThanOrEqual(1_024);
  expect(linesOf(path)).toMatchObject([...changes.map(() => ({ action: "keyShred", truncated: true })), { details: { name: "short" } }]);
});

test("[AUDIT-1] no kind of peer uses up another's lines, and invented serial numbers share one limit", () => {
  const path = newPath();
  const log = new AuditLog(path, rethrow);
  const peers: ((attempt: number) => AuditEvent["who"])[] = [
    () => ({ role: "unknown" }),
    (attempt) => ({ role: "unknown", serial: String(attempt) }),
    ...["aa", "bb"].flatMap((name) => [
      () => ({ role: "unknown", serial: name, signed: true }),
      () => ({ role: "issuer", tenant: "t", serial: name }),
      (attempt) => ({ role: "operator", tenant: name, serial: String(attempt) }),
    ]),
  ];
  for (const peer of peers) for (let attempt = 0; attempt < 150; attempt++) log.write({ ...event(""), who: peer(attempt) });
  expect(linesOf(path)).toHaveLength(100 * peers.length);
});

test("[AUDIT-1] no text of a peer starts a new line", () => {
  const path = newPath();
  const details = { name: '"}\n\r\v\f\u001e\u0085\u2028\u2029{"' };
  new AuditLog(path, rethrow).write({ ...event("aa"), details });
  expect(readFileSync(path, "utf8")).toMatch(/^[ -~]+\n$/);
  expect(linesOf(path)).toMatchObject([{ details }]);
});
