/** A backup that exits with 0 can be restored, whatever other backups do, and whatever has happened to the earlier ones. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync, readdirSync, readFileSync, truncateSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { cleanEnvironment } from "../support/run.ts";
import { type BucketRequest, chunkOfKey, isDeletion, s3Error } from "../support/stores/memory-bucket.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
import { chunkFiles, copyOf, giveToNodeUser, inMount, newDirectory, refused, rootsFiles, serveOnce, writeFiles } from "./site.ts";

afterAll(cleanUp);

const env = SCRIPTED_KEYS;
/** Two stopped nodes of one CA, without a chunk in common. */
let [monday, tuesday] = ["", ""];

beforeAll(async () => {
  const node = await TestNode.start();
  const credentials = await node.credentials("t");
  await inMount(node.addr, credentials, writeFiles("monday", 4));
  await node.stop();
  monday = copyOf(node.dataDir);
  await node.restart();
  await inMount(node.addr, credentials, `truncate -s 0 monday*; ${writeFiles("tuesday", 2)}`);
  await node.stop();
  tuesday = node.dataDir;
});

class Bucket extends ScriptedS3 {
  backupArgs(dataDir: string, prefix = "backups"): string[] {
    return ["backup", "--data-dir", dataDir, "--keep", "1", "--to", `s3://bucket/${prefix}`, "--s3-endpoint", this.endpoint];
  }

  backUp(dataDir: string, prefix?: string): ReturnType<typeof run> {
    return run(KISEKI, this.backupArgs(dataDir, prefix), { env });
  }

  restore(flag: string): Promise<string> {
    return runOk(KISEKI, ["restore", flag, "--from", "s3://bucket/backups", "--s3-endpoint", this.endpoint], { env });
  }

  /** Resolves when such a request has come, to a function that lets it and its retries continue. */
  stall(matches: (request: BucketRequest) => boolean): Promise<() => void> {
    const [arrived, released] = [Promise.withResolvers<() => void>(), Promise.withResolvers<void>()];
    let key: string | undefined;
    this.rule = (request) => {
      if (!matches(request) || (key ?? request.keys[0]) !== request.keys[0]) return undefined;
      [key] = request.keys;
      arrived.resolve(released.resolve);
      return released.promise.then(() => this.bucket.execute(request));
    };
    return arrived.promise;
  }

  get locks(): string[] {
    return [...this.bucket.objects.keys()].filter((key) => key.includes("/locks/"));
  }

  /** Makes the lock look like that of another host, silent for this long. */
  ageLock(minutes: number): void {
    const bytes = Buffer.from(JSON.stringify({ host: "far", pidSpace: "other", pid: 1, startTicks: "1" }));
    for (const key of this.locks) this.bucket.objects.set(key, { bytes, modified: new Date(Date.now() - minutes * 60_000) });
  }
}

const putsChunk = ({ kind, keys }: BucketRequest): boolean => kind === "put" && chunkOfKey(keys[0]) !== undefined;

test("[BACKUP-13] a second backup to a bucket, or from the same directory, is refused and leaves the first whole", async () => {
  using s3 = new Bucket();
  const [stalled, first] = [s3.stall(putsChunk), s3.backUp(monday)];
  const release = await stalled;
  s3.ageLock(5);
  const others = await Promise.all([s3.backUp(tuesday), s3.backUp(monday, "elsewhere")]);
  release();
  expect(others).toMatchObject([refused("(process 1 on far)"), refused("another backup of this data directory")]);
  expect(await first).toMatchObject({ status: 0 });
  expect(await s3.restore("--check")).toContain("4 chunks read");
  expect(s3.locks).toEqual([]);
});

test.each([
  ["copies", putsChunk],
  ["writes its manifest", ({ kind, keys }: BucketRequest) => kind === "put" && keys[0].endsWith("backup.json")],
  ["prunes", ({ kind, keys }: BucketRequest) => kind === "put" && keys[0].includes("/notices/")],
])("[BACKUP-13] a backup that loses its lock while it %s fails, and harms no other", async (_, matches) => {
  using s3 = new Bucket();
  expect(await s3.backUp(tuesday)).toMatchObject({ status: 0 });
  const [stalled, first] = [s3.stall(matches), s3.backUp(monday)];
  const release = await stalled;
  s3.ageLock(11);
  expect(await s3.backUp(tuesday)).toMatchObject({ status: 0 });
  release();
  expect(await first).toMatchObject(refused("another backup has taken this place"));
  expect(await s3.restore("--list")).toMatch(/^.* 2 chunks.*\n$/);
  expect(await s3.restore("--check")).toContain("2 chunks read");
});

test("[BACKUP-2] a killed backup to a bucket resumes at once, also with credentials that cannot delete", async () => {
  using s3 = new Bucket();
  const stalled = s3.stall(putsChunk);
  const child = Bun.spawn([KISEKI, ...s3.backupArgs(monday)], { env: cleanEnvironment(env) });
  await stalled;
  child.kill("SIGKILL");
  await child.exited;
  s3.rule = (request) => (isDeletion(request) ? s3Error(403, "AccessDenied") : undefined);
  expect(await s3.backUp(monday)).toMatchObject({ status: 0 });
  expect(s3.locks.map((key) => s3.bucket.objects.get(key)?.bytes.length)).toEqual([0, 0]);
  expect(await s3.restore("--check")).toContain("4 chunks read");
});

test("[BACKUP-11] a backup replaces a chunk that has changed, that a check has reported, or that --verify finds", async () => {
  const [to, dataDir] = [tempDirectory("backups-"), copyOf(monday)];
  const backUp = (...more: string[]) => run(KISEKI, ["backup", "--data-dir", dataDir, "--to", to, ...more]);
  const check = () => run(KISEKI, ["restore", "--from", to, "--check"]);
  await backUp();
  const [chunk] = chunkFiles(join(to, "chunks"));
  const intact = readFileSync(chunk);
  const rot = (): void => {
    writeFileSync(chunk, Buffer.from(intact).fill(0, 100, 200));
    utimesSync(chunk, 1, 1);
  };
  const expectRepair = async (...more: string[]): Promise<void> => {
    expect(await backUp(...more)).toMatchObject({ status: 0, stdout: expect.stringContaining("of these 1 new") });
    expect(readFileSync(chunk)).toEqual(intact);
  };
  truncateSync(chunk, 5_000);
  await expectRepair();
  rot();
  expect(await check()).toMatchObject(refused("fails its checksum"));
  await expectRepair();
  expect(chunkFiles(join(to, "corrupt-chunks"))).toEqual([]);
  rot();
  await expectRepair("--verify");

  // Without an intact copy, every later backup fails too.
  rot();
  truncateSync(chunkFiles(dataDir)[0], 5_000);
  expect([await backUp("--verify"), await backUp()]).toMatchObject([refused("1 corrupt item"), refused("1 corrupt item")]);
});

test("[BACKUP-14] no command mixes a store with a backup, whichever comes first", async () => {
  using s3 = new Bucket();
  const kiseki = (...args: string[]) => run(KISEKI, [...args, "--s3-endpoint", s3.endpoint], { env });
  const dataDir = copyOf(monday);
  expect(await kiseki("move-chunks", "--data-dir", dataDir, "--to", "s3://bucket/site/chunks", "--switch")).toMatchObject({ status: 0 });
  expect(await s3.backUp(dataDir)).toMatchObject({ status: 0 });
  const before = [...s3.bucket.objects.keys()];
  expect(await s3.backUp(tuesday, "site")).toMatchObject({ ...refused("holds the chunk store s3://bucket/site/chunks"), status: 2 });
  const inner = "s3://bucket/backups/chunks";
  const results = await Promise.all([
    kiseki("move-chunks", "--data-dir", dataDir, "--to", inner),
    kiseki("tenant", "place", "u", "--data-dir", dataDir, "--chunks", inner),
    kiseki("restore", "--from", "s3://bucket/backups", "--data-dir", newDirectory(), "--chunks", inner),
    serveOnce(newDirectory(), ["--chunks", inner, "--s3-endpoint", s3.endpoint], env),
  ]);
  for (const result of results) expect(result).toMatchObject({ ...refused("inside the backup prefix s3://bucket/backups;"), status: 2 });
  expect([...s3.bucket.objects.keys()].filter((key) => !key.endsWith("/_probe"))).toEqual(before);
});

test("[BACKUP-14] a first backup leaves a user's directory named work alone", async () => {
  const to = tempDirectory("home-");
  mkdirSync(join(to, "work/thesis"), { recursive: true });
  expect(await run(KISEKI, ["backup", "--data-dir", monday, "--to", to])).toMatchObject({ ...refused("holds other data"), status: 2 });
  expect(readdirSync(to, { recursive: true })).toEqual(["work", "work/thesis"]);
});

test.each(["a bucket", "a directory"])("[BACKUP-15] a backup in %s is pruned only after its restore has ended", async (kind) => {
  using s3 = new Bucket();
  const place = kind === "a bucket" ? "s3://bucket/backups" : tempDirectory("backups-");
  const kiseki = (...args: string[]) => runOk(KISEKI, [...args, "--s3-endpoint", s3.endpoint], { env });
  const backUp = (dataDir: string) => kiseki("backup", "--data-dir", dataDir, "--to", place, "--keep", "1");
  await backUp(monday);
  const stalled = s3.stall(({ keys }) => keys[0] === "new/kiseki.json");
  const restore = kiseki("restore", "--from", place, "--data-dir", newDirectory(), "--chunks", "s3://bucket/new");
  const release = await stalled;
  expect(await backUp(tuesday)).toContain("2 backups in");
  release();
  expect(await restore).toContain("4 chunks restored");
  expect(await backUp(tuesday)).toContain("1 backup in");
});

test("[BACKUP-15] a restore that cannot protect its backup says so, and continues with another in the same store", async () => {
  using s3 = new Bucket();
  const dataDir = newDirectory();
  const stores = ["--from", "s3://bucket/backups", "--chunks", "s3://bucket/new", "--s3-endpoint", s3.endpoint];
  const restore = (...more: string[]) => run(KISEKI, ["restore", ...stores, "--data-dir", dataDir, ...more], { env });
  await s3.backUp(monday);
  const stalled = s3.stall(({ kind, keys }) => kind === "get" && chunkOfKey(keys[0]) !== undefined);
  const { rule } = s3;
  s3.rule = (request) => (request.keys[0].includes("/locks/reader-") ? s3Error(403, "AccessDenied") : rule(request));
  const first = restore();
  const release = await stalled;
  const [, name] = /backup (\S+):/.exec((await s3.backUp(tuesday)).stdout);
  release();
  expect(await first).toMatchObject({ status: 1, stderr: expect.stringMatching(/^.*cannot be protected.*\n.*was pruned while.*\n$/) });
  expect(await restore()).toMatchObject(refused("choose another with --backup NAME"));
  expect(await restore("--backup", name)).toMatchObject({ status: 0 });
  expect(await runOk(KISEKI, ["serve", "--verify", "--data-dir", dataDir], { env })).toContain(" 0 damages");
});

test("root's killed backup of a stopped node leaves a snapshot that the node's user can delete", async () => {
  using s3 = new Bucket();
  const dataDir = copyOf(monday);
  await giveToNodeUser(dataDir);
  const stalled = s3.stall(putsChunk);
  const child = Bun.spawn([KISEKI, ...s3.backupArgs(dataDir)], { env: cleanEnvironment(env) });
  await stalled;
  child.kill("SIGKILL");
  await child.exited;
  expect(await rootsFiles(join(dataDir, "snapshot"), join(dataDir, "tenants"))).toBe("");
});
