/** A node with datasets in snapshots, and jobs with grants that keep them. All their traffic passes a relay, which counts it. */
import { expect } from "bun:test";
import { chmodSync, closeSync, constants, openSync, readFileSync, writeSync } from "node:fs";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { freePort } from "../support/free-port.ts";
import { cleanEnvironment, KISEKI, onCleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { scrape } from "../support/monitoring/metrics.ts";
import { dropKernelCache } from "../support/mount/kernel-cache.ts";
import { filesBelow } from "../support/mount/l2.ts";
import { DelayRelay } from "../support/node/delay-relay.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import type { RunResult } from "../support/run.ts";

export const MARKER = "plain-marker";
/** The size of /train. It has files in packs, in the inline file, and one that a private pool would store as an image. */
export const TRAIN_BYTES = 40 * 110_000 + 100 * 6_000 + 3_000_000;
/** The size of each of /a, /b and /c. */
export const SET_BYTES = 12_000_000;

const CREATE = `
  fill() { mkdir -p $(dirname $1); { echo ${MARKER}; head -c $2 /dev/urandom; } | head -c $2 > $1; }
  chmod 755 .; mkdir -p train/pictures train/labels
  head -c ${40 * 110_000} /dev/urandom | split -d -b 110000 - train/pictures/sample
  yes ${MARKER} | head -c ${100 * 6_000} | split -d -b 6000 - train/labels/sample
  fill train/model 3000000; ln -s /etc/passwd train/absolute; ln -s ../../../../etc/passwd train/relative
  for name in a b c; do fill $name/data ${SET_BYTES}; done`;

export interface KeptStatus {
  pool: string;
  path: string;
  state: string;
  bytes: number;
  users: string[];
  lastUse: string;
}

export class KeptSite {
  readonly node: TestNode;
  readonly relay: DelayRelay;
  readonly original = tempDirectory("original-");
  /** A read-only grant for the namespace. */
  grant = "";

  readonly #metricsPort: number;

  private constructor(node: TestNode, relay: DelayRelay, metricsPort: number) {
    this.#metricsPort = metricsPort;
    this.node = node;
    this.relay = relay;
  }

  /** The snapshots v1 and v2 have the same files. */
  static async start(...policy: string[]): Promise<KeptSite> {
    const metricsPort = await freePort();
    const node = await TestNode.start({ args: ["--http", `127.0.0.1:${metricsPort}`] });
    const site = new KeptSite(node, await DelayRelay.open(node.addr), metricsPort);
    await runOk("bash", ["-ec", CREATE], { cwd: site.original });
    await site.admin("sync", site.original, "kiseki://default/");
    for (const name of ["v1", "v2"]) await site.admin("snapshot", "create", "kiseki://default", name);
    if (policy.length > 0) await runOk(KISEKI, ["policy", "set", ...policy, "--data-dir", node.dataDir]);
    site.grant = await site.issue("default:ro");
    return site;
  }

  async admin(...words: string[]): Promise<string> {
    return await runOk(KISEKI, words, { env: { KISEKI_DATA_ADDR: this.node.addr, KISEKI_CREDENTIALS: await this.node.credentials("t") } });
  }

  async issue(scope: string, ...options: string[]): Promise<string> {
    return (await issueGrantFile(this.node, await this.node.credentials("t"), "--namespace", scope, ...options)).file;
  }

  #keepWords(shared: string, name: string, more: readonly string[]): string[] {
    const access = ["--data-addr", this.relay.addr, ...(more.includes("--credentials") ? [] : ["--credentials", this.grant])];
    const location = name.startsWith("kiseki://") ? name : `kiseki://default@v1/${name}`;
    return ["stage", "--keep", location, "--cache-shared", shared, "--cache-l1-max", "16M", ...access, ...more];
  }

  tryKeep(shared: string, name: string, ...more: string[]): Promise<RunResult> {
    return kiseki(this.#keepWords(shared, name, more));
  }

  /** Resolves to the pool's path. `name` is a path in v1, or a location. */
  async keep(shared: string, name: string, ...more: string[]): Promise<string> {
    const result = await this.tryKeep(shared, name, ...more);
    expect(result).toMatchObject({ status: 0, stdout: expect.stringMatching(/^\S+\n$/) });
    return result.stdout.trim();
  }

  /** Starts `kiseki stage --keep`, for a test that interrupts it. */
  spawnKeep(shared: string, name: string, ...more: string[]): Bun.Subprocess {
    const env = cleanEnvironment();
    const child = Bun.spawn([KISEKI, ...this.#keepWords(shared, name, more)], { env, stdio: ["ignore", "ignore", "ignore"] });
    const end = () => child.kill("SIGKILL");
    onCleanUp({ end, endNow: end });
    return child;
  }

  /** A job's mount of v1. */
  mount(shared: string | null, options = "", grant = this.grant, cacheDir?: string): Promise<TestMount> {
    const words = ["snapshot=v1,cache_l1_max=16M,transfer_workers=4", shared && `cache_shared=${shared}`, options].filter(Boolean).join();
    const source = { addr: this.relay.addr, credentials: async () => grant };
    return TestMount.mount(source, { args: ["-o", words], ...(cacheDir !== undefined && { cacheDir }) });
  }

  /** Compares a dataset with its original, past the kernel's cache. */
  async epoch(mount: { readonly path: string }, name = "train"): Promise<void> {
    await dropKernelCache(mount);
    await runOk("diff", ["--recursive", "--no-dereference", join(this.original, name), join(mount.path, name)]);
  }

  /** The traffic of `work`, in multiples of a dataset. */
  async cost(work: () => Promise<unknown>, datasetBytes = TRAIN_BYTES): Promise<number> {
    const before = this.relay.carriedBytes;
    await work();
    return (this.relay.carriedBytes - before) / datasetBytes;
  }

  /** The node's requests for records so far. */
  async recordRequests(): Promise<number> {
    const pattern = /^kiseki_node_request_duration_seconds_count\{.*operation="(?:get|list|range)"\} (.+)$/gm;
    return (await scrape(this.#metricsPort)).matchAll(pattern).reduce((sum, [, count]) => sum + Number(count), 0);
  }

  /** The traffic of a job that stages nothing, and reads /train. */
  job(shared: string): Promise<number> {
    return this.cost(async () => {
      const mount = await this.mount(shared);
      await this.epoch(mount);
      await mount.unmount();
    });
  }
}

/** A path for cache_shared that every user can reach. */
export function sharedPath(): string {
  const parent = tempDirectory("kept-");
  chmodSync(parent, 0o755);
  return join(parent, "shared");
}

/** The kept pools in `shared`. */
export async function keptIn(shared: string): Promise<KeptStatus[]> {
  const lines = (await runOk(KISEKI, ["stage", "--status", "--json", "--cache-shared", shared])).split("\n").filter(Boolean);
  return lines.map((line) => JSON.parse(line)).filter(({ kind, path }) => kind === "kept" && path.startsWith(`${shared}/`));
}

/** The first of a pool's files whose name ends like this. */
export function partOf(pool: string, suffix: string): string {
  return ["files", "staging"].flatMap((top) => filesBelow(join(pool, top))).find((path) => path.endsWith(suffix)) as string;
}

/** Inverts bytes as a failing disk would: the file's size and mtime stay. */
export async function rot(file: string, at: number, length = 1): Promise<void> {
  const times = join(tempDirectory("times-"), "times");
  await runOk("touch", ["--reference", file, times]);
  const bytes = readFileSync(file)
    .subarray(at, at + length)
    .map((byte) => ~byte);
  const fd = openSync(file, constants.O_WRONLY | constants.O_SYNC);
  writeSync(fd, bytes, 0, bytes.length, at);
  closeSync(fd);
  await runOk("touch", ["--reference", times, file]);
}
