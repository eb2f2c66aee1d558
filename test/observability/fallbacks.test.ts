// @needs strace
/** `kiseki status` and the metrics of a mount that works without a part that has failed. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { allowWarnings, cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { bytesByReaders, duringEpochs, epochs, readersOf, untilReadersServe } from "../support/mount/readers.ts";
import { poolOf, stage } from "../support/mount/staging.ts";
import { issueGrantFile } from "../support/node/grants.ts";

const READERS = 2;
const FABRIC = ["--transports", "tcp-direct"];
const OVER_FABRIC = ["-o", "transport=tcp-direct", "--cache-mode", "bypass"];

let node: TestNode;
let job: { addr: string; credentials: () => Promise<string> };
let original: string;

const write = (path: string) => runOk("dd", ["if=/dev/urandom", `of=${path}`, "bs=1M", "count=16", "conv=fsync", "status=none"]);
const statusOf = async (path: string) => JSON.parse((await run(KISEKI, ["status", "--json", path])).stdout);

async function expectDegraded(path: string, part: string, text: string): Promise<void> {
  expect(await statusOf(path)).toMatchObject({ state: "warning", fallbacks: [part], warnings: [expect.stringContaining(text)] });
  const { status, stdout } = await run(KISEKI, ["status", path]);
  expect(stdout).toStartWith(`${path}  degraded\n  warning `);
  expect(stdout).toContain(text);
  expect(status).toBe(0);
}

async function expectWell(path: string): Promise<void> {
  expect(await statusOf(path)).toMatchObject({ state: "ok", fallbacks: [], warnings: [] });
}

beforeAll(async () => {
  node = await TestNode.start({ args: ["--chunk-servers", "2"] });
  const { file } = await issueGrantFile(node, await node.credentials("t"));
  job = { addr: node.addr, credentials: async () => file };
  original = tempDirectory("original-");
  await runOk("bash", ["-ec", "head -c 3300000 /dev/urandom | split -d -b 110000"], { cwd: original });
  const live = await TestMount.mount(node);
  await runOk("cp", ["-r", original, join(live.path, "train")]);
  await runOk(KISEKI, ["snapshot", "create", live.path, "v1"]);
  await live.unmount();
});
afterAll(cleanUp);

test("[FALLBACK-1] reader threads that keep dying are reported, until a live upgrade starts new ones", async () => {
  const port = await freePort();
  await using mount = await TestMount.mount(job, { args: ["-o", `snapshot=v1,reader_threads=${READERS},http=${port}`] });
  const metric = async () => sampleOf(await scrape(port), 'kiseki_fallback{part="readers"}');
  const both = [original, join(mount.path, "train")] as const;
  await stage(poolOf(mount), "/train");
  await duringEpochs(...both, () => untilReadersServe(mount));
  await expectWell(mount.path);
  expect(await metric()).toBe(0);

  allowWarnings("a reader thread has failed");
  await duringEpochs(...both, async () => {
    while ((await metric()) === 0) {
      const [thread] = readersOf(mount).keys();
      if (thread === undefined) continue;
      // It exits with the thread.
      await run("strace", ["-qq", "-o", "/dev/null", "-p", String(thread), "-e", "inject=read:error=EIO"]);
    }
  });
  await epochs(...both);
  expect(bytesByReaders(mount)).toBe(0);
  await expectDegraded(mount.path, "readers", "the main thread serves the staged files");

  await runOk(KISEKI, ["mount", "--replace", mount.path]);
  await duringEpochs(...both, () => untilReadersServe(mount));
  await expectWell(mount.path);
});

test("[FALLBACK-1] a probe that cannot reach its mount is reported", async () => {
  allowWarnings("cannot reach the mount by its path");
  const directory = tempDirectory();
  const [former, renamed] = [join(directory, "former"), join(directory, "renamed")];
  await using mount = await TestMount.mount(job, { path: join(former, "mnt") });
  await using other = await TestMount.mount(job);
  renameSync(former, renamed);
  try {
    // The probe has work only when another mount shortens a file that is open here.
    const script = 'exec 3> "$0/cut"; echo a long line >&3; truncate -s 2 "$1/cut"; stat "$0/cut"; echo more >&3';
    await runOk("bash", ["-ec", script, join(renamed, "mnt"), other.path]);
    await expectDegraded(join(renamed, "mnt"), "probe", "bypass the page cache");
  } finally {
    renameSync(renamed, former);
  }
  await Promise.all([mount.unmount(), other.unmount()]);
});

test("[FALLBACK-1] a mount that could not create its disk cache reports that", async () => {
  allowWarnings("cannot create a disk cache here");
  const cacheDir = tempDirectory("cache-");
  writeFileSync(join(cacheDir, "t"), "not a directory");
  await using mount = await TestMount.mount(job, { cacheDir });
  await expectDegraded(mount.path, "disk_cache", "this mount has no disk cache");
});

test("[FALLBACK-1] a chunk server that does not respond is reported, until it does", async () => {
  await using mount = await TestMount.mount(job);
  const [frozen = 0] = node.serverPids;
  process.kill(frozen, "SIGSTOP");
  try {
    await write(join(mount.path, "large"));
    await expectDegraded(mount.path, "chunk_servers", node.serverAddr(0));
  } finally {
    process.kill(frozen, "SIGCONT");
  }
  await until(async () => (await statusOf(mount.path)).state === "ok", "the server to be used again");
});

test("[FALLBACK-1] a fabric that has failed is reported, until it works again", async () => {
  await using own = await TestNode.start();
  await own.restart("SIGTERM", FABRIC);
  await using mount = await TestMount.mount(own, { args: OVER_FABRIC });
  await write(join(mount.path, "a"));
  await expectWell(mount.path);
  await own.restart();
  await write(join(mount.path, "b"));
  await expectDegraded(mount.path, "fabric", "content goes by TLS");
  await own.restart("SIGTERM", FABRIC);
  await write(join(mount.path, "c"));
  await until(async () => (await statusOf(mount.path)).transport === "tcp-direct", "the fabric to be used again");
  await expectWell(mount.path);
});
