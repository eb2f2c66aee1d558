import { afterEach, beforeEach, expect, test } from "bun:test";
import {
  chmodSync,
  closeSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { dirname, join } from "node:path";
import { CacheDirectory } from "./cache-directory.ts";
import { Pool, type PoolOwner } from "./pool.ts";
import { scrub } from "./scrub.ts";

const MIB = 2 ** 20;
const owner: PoolOwner = { tenant: "acme", cluster: "test", mode: "organic", kind: "mount", mountpoint: "/mnt/data" };
const limits = { maxBytes: 256 * MIB };

let base = "";
beforeEach(() => {
  base = mkdtempSync("/tmp/kiseki-pool-");
});
afterEach(() => rmSync(base, { recursive: true, force: true }));
const cacheDir = () => join(base, "cache");

test("a pool is private, and nothing of it is left after close", async () => {
  const directory = CacheDirectory.open(cacheDir());
  const pool = await Pool.create(directory, owner, limits);
  expect(pool.id).toMatch(/^[0-9a-f]{32}$/);
  expect(pool.path).toBe(join(directory.path, "acme", pool.id));
  for (const path of [directory.path, pool.path, join(pool.path, "chunks"), pool.filesPath])
    expect(statSync(path).mode & 0o777).toBe(0o700);
  writeFileSync(pool.chunkPath("ab".repeat(32)), "plain text");
  writeFileSync(join(pool.filesPath, "1-1"), "plain text");
  const report = await pool.close({ wipe: true });
  expect(report).toMatchObject({ files: 2, failed: 0, faults: [] });
  expect(existsSync(pool.path)).toBe(false);
  expect(readdirSync(directory.path)).toEqual(["node.lock"]);
});

test("wiping the contents leaves the pool in use", async () => {
  const directory = CacheDirectory.open(cacheDir());
  const pool = await Pool.create(directory, owner, limits);
  expect(await pool.space.reserveSoon(4096)).toBe(true);
  writeFileSync(pool.chunkPath("ab".repeat(32)), "plain text");
  pool.space.settle(4096);
  await pool.wipeContents();
  expect(pool.space.usedBytes).toBe(0);
  writeFileSync(pool.chunkPath("ab".repeat(32)), "again");
  await expect(Pool.adopt(directory, pool.id, owner, limits)).rejects.toMatchObject({ code: "in_use" });
  await pool.close({ wipe: true });
});

test("[PASS-4] an image that an application still reads is kept, and scrubbed once it is closed", async () => {
  const directory = CacheDirectory.open(cacheDir());
  const pool = await Pool.create(directory, owner, limits);
  writeFileSync(join(pool.filesPath, "1-1"), "plain text");
  writeFileSync(join(pool.filesPath, "2-1"), "plain text");
  const reader = openSync(join(pool.filesPath, "1-1"), "r");
  const report = await pool.close({ wipe: true });
  expect(report).toMatchObject({ failed: 1, bytesLeft: 4096, faults: [{ path: join(pool.filesPath, "1-1") }] });
  expect(readFileSync(reader, "utf8")).toBe("plain text");
  expect(await scrub(directory)).toMatchObject([{ id: pool.id, state: "failed" }]);
  expect(readdirSync(pool.filesPath)).toEqual(["1-1"]);
  closeSync(reader);
  expect(await scrub(directory)).toMatchObject([{ id: pool.id, state: "wiped" }]);
  expect(existsSync(pool.path)).toBe(false);
});

test.each([
  [0o755, ["artifacts/model.pt", "meta.yaml"]],
  [0o755, ["chunks/00/0"]],
  [0o755, []],
  [0o700, ["checkpoint"]],
  [0o700, ["pool.lock", "checkpoint"]],
  [0o700, ["policy.json", "files/model.pt", "chunks/0.0.1", "staging/next"]],
])("[OUTAGE-6] a scrub leaves a user's directory of mode %d with %j, although it has the name of a pool", async (mode, names) => {
  const directory = CacheDirectory.open(cacheDir());
  const runs = ["ab".repeat(16), `.new-${"cd".repeat(16)}`].map((name) => join(cacheDir(), "runs", name));
  for (const path of [...runs, join(cacheDir(), "empty")]) mkdirSync(path, { recursive: true });
  chmodSync(join(cacheDir(), "empty"), 0o755);
  for (const run of runs) chmodSync(run, mode);
  const files = runs.flatMap((run) => names.map((name) => join(run, name)));
  for (const path of files) {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, "precious");
  }
  const before = readdirSync(cacheDir(), { recursive: true });
  expect([await scrub(directory, { dryRun: true }), await scrub(directory)]).toEqual([[], []]);
  expect(readdirSync(cacheDir(), { recursive: true }).sort()).toEqual([...before, "node.lock"].sort());
  expect(files.map((path) => readFileSync(path, "utf8"))).toEqual(files.map(() => "precious"));
});

test.each(["its record", "its control files"])("[OUTAGE-6] a dead pool that has lost %s is still wiped", async (lost) => {
  const directory = CacheDirectory.open(cacheDir());
  const pool = await Pool.create(directory, owner, limits);
  writeFileSync(pool.chunkPath("ab".repeat(32)), "plain text");
  await pool.close({ wipe: false });
  if (lost === "its record") writeFileSync(join(pool.path, "pool.lock"), "");
  else for (const name of ["pool.lock", "reserved"]) rmSync(join(pool.path, name), { force: true });
  expect(await scrub(directory)).toMatchObject([{ id: pool.id, state: "wiped" }]);
  expect(readdirSync(cacheDir())).toEqual(["node.lock"]);
});

test("a dead pool is adopted by its tenant only", async () => {
  const directory = CacheDirectory.open(cacheDir());
  const dead = await Pool.create(directory, owner, limits);
  await dead.close({ wipe: false });
  await expect(Pool.adopt(directory, "0".repeat(32), owner, limits)).rejects.toMatchObject({ code: "not_found" });
  await expect(Pool.adopt(directory, dead.id, { ...owner, tenant: "other" }, limits)).rejects.toMatchObject({ code: "not_yours" });
  await expect(Pool.adopt(directory, dead.id, { ...owner, cluster: "other" }, limits)).rejects.toMatchObject({ code: "not_yours" });
  const adopted = await Pool.adopt(directory, dead.id, owner, limits);
  await adopted.close({ wipe: true });
  expect(existsSync(adopted.path)).toBe(false);
});

test("a cache directory that is not private to the user is refused with a reason", () => {
  const path = CacheDirectory.open(cacheDir()).path;
  chmodSync(path, 0o770);
  expect(() => CacheDirectory.open(path)).toThrow("others can write into it (mode 0770)");
  chmodSync(path, 0o700);
  symlinkSync(path, join(base, "link"));
  expect(() => CacheDirectory.open(join(base, "link"))).toThrow("is a symbolic link");
  writeFileSync(join(base, "file"), "");
  expect(() => CacheDirectory.open(join(base, "file"))).toThrow("is not a directory");
  expect(() => CacheDirectory.open("/proc/1/cache")).toThrow(/^cache_dir \/proc\/1\/cache: /);
  chmodSync(base, 0o777);
  expect(() => CacheDirectory.open(path)).toThrow(`${base} is writable for others and not sticky`);
  chmodSync(base, 0o1777);
  CacheDirectory.open(path);
});
