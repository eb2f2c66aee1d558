/**
 * A process that uses pools, which the tests run concurrently and kill. Its first argument selects the scenario. It prints a line at each
 * checkpoint, and continues when it reads a line or its standard input ends.
 */
import { closeSync, existsSync, openSync, readFileSync, unlinkSync, writeFileSync, writeSync } from "node:fs";
import { join } from "node:path";
import { KIB } from "#common/protocol/limits.ts";
import { Chance, SEED } from "#test/random/settings.ts";
import { CacheDirectory } from "../cache-directory.ts";
import { Pool, type PoolOwner } from "../pool.ts";
import { scrub } from "../scrub.ts";
import { bytesOnDisk } from "../space.ts";

/** Plaintext that must be found nowhere after a wipe. */
export const MARKER = "kiseki plaintext marker ";

const LIMITS = { maxBytes: 64 * 2 ** 20 };
const CHUNK_ID = "c0ffee00".repeat(8);

function owner(kind: PoolOwner["kind"]): PoolOwner {
  return { tenant: "acme", cluster: "test", mode: "organic", kind, mountpoint: kind === "mount" ? "/mnt/data" : null };
}

/** Plaintext in each kind of file: some small, one of several blocks with a hole before it. */
async function fill(pool: Pool): Promise<void> {
  const block = Buffer.alloc(64 * KIB, MARKER);
  const put = async (path: string, bytes: Uint8Array, at = 0): Promise<void> => {
    const size = bytesOnDisk(bytes.length);
    if (!(await pool.space.reserveSoon(size))) throw new Error("no room");
    const fd = openSync(path, "w", 0o600);
    writeSync(fd, bytes, 0, bytes.length, at);
    closeSync(fd);
    pool.space.settle(size);
  };
  await put(pool.chunkPath(CHUNK_ID), block, 2 * block.length);
  await put(pool.chunkPath("ab".repeat(32)), block.subarray(0, 100));
  await put(join(pool.filesPath, "7-1"), Buffer.concat([block, block, block]));
  await put(join(pool.stagingPath, "1.manifest"), block);
}

/** The disk usage of fill(). */
export const FILLED_BYTES = 5 * 64 * KIB + 4 * KIB;

function check(pool: Pool): void {
  if (!readFileSync(join(pool.filesPath, "7-1"), "utf8").startsWith(MARKER)) throw new Error("a living pool was wiped");
  if (!existsSync(join(pool.path, "pool.lock"))) throw new Error("a living pool lost its lock file");
}

const lines = console[Symbol.asyncIterator]();
async function resumeServing(): Promise<void> {
  await lines.next();
}

async function serveHandOver(pool: Pool): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const server = Bun.serve({
    unix: join(pool.path, "control.sock"),
    fetch: async (request) => {
      void pool.lendTo(((await request.json()) as { socket: string }).socket).then(() => resolve());
      return new Response("{}");
    },
  });
  console.log(pool.id);
  await promise;
  await server.stop(true);
}

function requestHandover(poolPath: string, socket: string): Promise<void> {
  const request = { unix: join(poolPath, "control.sock"), method: "POST", body: JSON.stringify({ socket }) };
  return fetch("http://pool/handover", request).then((response) => {
    if (!response.ok) throw new Error(`the daemon answered ${response.status}`);
  });
}

/** Writes and deletes files of many sizes until a line comes. Prints how many writes were refused, and done. */
async function churn(pool: Pool, chance: Chance): Promise<void> {
  const files: { path: string; bytes: number }[] = [];
  const counts = { refused: 0, written: 0 };
  let stopped = false;
  resumeServing().then(() => {
    stopped = true;
  });
  // On a busy machine, a count may still be zero when the line arrives.
  for (let i = 0; !stopped || Math.min(counts.refused, counts.written) === 0; i++) {
    const bytes = bytesOnDisk(1 + Math.floor((chance.below(1_000) / 1_000) ** 4 * 4 * KIB * KIB));
    if (await pool.space.reserveSoon(bytes)) {
      const path = join(pool.filesPath, String(i));
      writeFileSync(path, Buffer.alloc(bytes, MARKER));
      pool.space.settle(bytes);
      files.push({ path, bytes });
      counts.written++;
    } else {
      counts.refused++;
      for (const { path, bytes } of files.splice(0, 1 + chance.below(files.length + 1))) {
        unlinkSync(path);
        pool.space.release(bytes);
      }
    }
    await Bun.sleep(0);
  }
  console.log(JSON.stringify(counts));
}

async function main(what: string, path: string, argument: string): Promise<void> {
  const directory = CacheDirectory.open(path);
  const chance = new Chance(SEED);
  switch (what) {
    case "hold": {
      const pool = await Pool.create(directory, owner("mount"), LIMITS);
      await fill(pool);
      console.log(pool.id);
      await resumeServing();
      check(pool);
      await pool.close({ wipe: true });
      return;
    }
    case "create-often":
      for (let i = 0; i < Number(argument); i++) {
        const pool = await Pool.create(directory, owner("mount"), LIMITS);
        await fill(pool);
        await Bun.sleep(chance.below(4));
        check(pool);
        const report = await pool.close({ wipe: true });
        if (report?.failed !== 0) throw new Error(JSON.stringify(report));
      }
      return;
    case "churn": {
      const { maxBytes, nodeLimitBytes } = JSON.parse(argument) as { maxBytes: number; nodeLimitBytes: number };
      const pool = await Pool.create(directory, owner("mount"), { maxBytes, nodeLimitBytes: () => nodeLimitBytes });
      await churn(pool, chance);
      await pool.close({ wipe: true });
      return;
    }
    case "stage": {
      const pool = await Pool.create(directory, owner("stage"), LIMITS);
      await fill(pool);
      return serveHandOver(pool);
    }
    case "adopt": {
      const pool = await Pool.adopt(directory, argument, owner("mount"), LIMITS, requestHandover);
      check(pool);
      console.log(pool.space.usedBytes);
      await resumeServing();
      check(pool);
      await pool.close({ wipe: true });
      return;
    }
    case "scrub":
      console.log(JSON.stringify(await scrub(directory)));
      return;
    case "scrub-often": {
      let stopped = false;
      resumeServing().then(() => {
        stopped = true;
      });
      let wiped = 0;
      while (!stopped) {
        const pools = await scrub(directory);
        const failed = pools.find(({ state }) => state === "failed");
        if (failed !== undefined) throw new Error(JSON.stringify(failed));
        wiped += pools.filter(({ state }) => state === "wiped").length;
        await Bun.sleep(0);
      }
      console.log(wiped);
      return;
    }
    default:
      throw new Error(`not known: ${what}`);
  }
}

if (import.meta.main) {
  await main(process.argv[2] ?? "", process.argv[3] ?? "", process.argv[4] ?? "");
  process.exit(0);
}
