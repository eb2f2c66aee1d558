// @needs build
/** A storage node for tests: `kiseki serve` on a directory and port of its own. */

import { existsSync, openSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { defaultServerCount } from "#cli/serve/chunk-servers.ts";
import { machineSize } from "#common/process/system/machine-size.ts";
import { ClusterPeers } from "../cluster/cluster-peers.ts";
import type { TestHost } from "../cluster/test-network.ts";
import { isSiteConfiguration, SITE_CHUNK_SERVERS } from "../configuration.ts";
import { DEADLINE_MS, until } from "../deadline.ts";
import { freePort, freePortRange } from "../free-port.ts";
import { requireInvariants } from "../invariants.ts";
import { isRunning } from "../is-running.ts";
import { KISEKI, onCleanUp, tempDirectory } from "../resources.ts";
import { cleanEnvironment, run, runOk } from "../run.ts";
import { beginTeardown, declareFault } from "../warnings/warnings.ts";

const START_POLL_MS = 10;
/** Runs the suites with other options: KISEKI_TEST_SERVE_ARGS="--transports libfabric:net". */
const MORE_ARGS = (process.env.KISEKI_TEST_SERVE_ARGS ?? "").split(" ").filter((word) => word !== "");
/**
 * Each node of a suite is one of a three-node cluster. Stopping, freezing and starting apply to all three, so they always affect the owner.
 */
const IN_CLUSTER = process.env.KISEKI_TEST_CLUSTER === "1";
/** In the small configuration, a test gets chunk servers only if it asks for them, also on a machine that would have them by default. */
const NO_SERVERS = defaultServerCount(machineSize()) === 0 ? [] : ["--chunk-servers", "0"];
/** SIGTERM lets requests in flight finish. */
const STOP_TIMEOUT_MS = 15_000;

export interface TestNodeOptions {
  /** More arguments of kiseki serve. */
  args?: string[];
  env?: Record<string, string>;
  /** Default: the binary under test. */
  binary?: string;
  /** Has TENANT.json for each tenant that `dataDir` has already. */
  credentialsDirectory?: string;
  /** Where it runs. */
  host?: TestHost;
  /** RLIMIT_NOFILE, soft and hard. */
  openFiles?: number;
  /** Default: a new directory, removed at the end. */
  dataDir?: string;
  /** For a start that has much to read. */
  startTimeoutMs?: number;
  /** In a cluster: a directory for the data of all its other parts, etcd's too. */
  clusterDisk?: string;
}

export class TestNode implements AsyncDisposable {
  readonly dataDir: string;
  /** Standard error of kiseki serve. */
  readonly logFile: string;
  /** Used from the next start on. */
  binary: string;
  readonly #options: TestNodeOptions;
  readonly #credentials = new Map<string, Promise<string>>();
  readonly #grants = new Map<string, Promise<string>>();
  readonly #directory: string;
  #process: Bun.Subprocess | null = null;
  #addr = "127.0.0.1:0";
  #peers: ClusterPeers | null = null;
  /** Reserved for chunk servers, and kept over restarts. */
  #serverPorts = { first: 0, count: 0 };

  private constructor(options: TestNodeOptions) {
    this.#directory = tempDirectory("node-");
    this.dataDir = options.dataDir ?? join(this.#directory, "data");
    this.logFile = join(this.#directory, "serve.log");
    this.#options = options;
    this.binary = options.binary ?? KISEKI;
    if (options.host !== undefined) this.#addr = `${options.host.ip}:0`;
  }

  static async start(options: TestNodeOptions = {}): Promise<TestNode> {
    const node = new TestNode(options);
    onCleanUp({ end: () => node.#end("SIGKILL").then(() => requireInvariants(node.log())), endNow: () => node.#process?.kill("SIGKILL") });
    if (IN_CLUSTER) node.#peers = await ClusterPeers.create(options.clusterDisk);
    await node.#start();
    return node;
  }

  /** HOST:PORT; stays the same over restarts. In a cluster all nodes' addresses, with commas. */
  get addr(): string {
    return [this.#addr, ...(this.#peers?.addrs ?? [])].join();
  }

  /** @throws Error when it is not running. */
  get pid(): number {
    if (this.#process === null) throw new Error("the node is not running");
    return this.#process.pid;
  }

  /** The processes of its chunk servers, by index. */
  get serverPids(): number[] {
    const read = (path: string): string => {
      try {
        return readFileSync(path, "utf8");
      } catch {
        // The process has ended.
        return "";
      }
    };
    const pids: number[] = [];
    for (const pid of read(`/proc/${this.pid}/task/${this.pid}/children`).split(" ")) {
      const [, command, index] = read(`/proc/${pid}/cmdline`).split("\0");
      if (command === "chunk-server") pids[Number(index)] = Number(pid);
    }
    return pids;
  }

  /** HOST:PORT of a chunk server. */
  serverAddr(index: number): string {
    return this.#addr.replace(/\d+$/, String(this.#serverPorts.first + index));
  }

  /** The credentials file of a tenant, which is created the first time. */
  credentials(tenant: string): Promise<string> {
    let made = this.#credentials.get(tenant);
    if (made === undefined) {
      const file = join(this.#options.credentialsDirectory ?? this.#directory, `${tenant}.json`);
      if (existsSync(file)) return Promise.resolve(file);
      made = runOk(this.binary, ["tenant", "create", tenant, "--ca", join(this.dataDir, "pki"), "--out", file]).then(() => file);
      this.#credentials.set(tenant, made);
    }
    return made;
  }

  /** The credentials of a job's mount or staging daemon: in the site's configuration a grant for the namespace, otherwise the tenant's. */
  async jobCredentials(tenant = "t", namespace = "default"): Promise<string> {
    const own = await this.credentials(tenant);
    if (!isSiteConfiguration() || this.binary !== KISEKI) return own;
    const file = join(this.#directory, `${tenant}.${encodeURIComponent(namespace)}.grant.json`);
    let issued = this.#grants.get(file);
    if (issued === undefined) {
      issued = this.#issueGrant(["--data-addr", this.addr, "--credentials", own], tenant, namespace, file).then(() => file);
      this.#grants.set(file, issued);
    }
    return await issued;
  }

  async #issueGrant(access: readonly string[], tenant: string, namespace: string, file: string): Promise<void> {
    const scope = ["--namespace", namespace, "--expires", "30d", "--label", "job"];
    await runOk(KISEKI, ["tenant", "grant", tenant, "--ca", join(this.dataDir, "pki"), ...access, ...scope, "--out", file]);
  }

  /** Ends it with a signal and waits. @throws Error when it doesn't end (it is killed then). */
  async stop(signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    declareFault();
    await this.#end(signal);
  }

  async #end(signal: NodeJS.Signals): Promise<void> {
    const child = this.#process;
    if (child === null) return;
    const servers = this.serverPids;
    child.kill(signal);
    const exited = this.#peers?.stop(signal, child.exited) ?? child.exited;
    const ended = await Promise.race([exited.then(() => true), Bun.sleep(STOP_TIMEOUT_MS).then(() => false)]);
    if (!ended) {
      child.kill("SIGKILL");
      await child.exited;
    }
    this.#process = null;
    // The kernel kills them after their parent. Until then they keep its disk busy.
    await until(() => !servers.some(isRunning), "the chunk servers to end");
    if (!ended) throw new Error(`kiseki serve did not end after ${signal}`);
  }

  async kill(): Promise<void> {
    await this.stop("SIGKILL");
  }

  /** Stops the node if it is running, and starts it on the same directory and port. `args`: extra arguments for this start. */
  async restart(signal: NodeJS.Signals = "SIGTERM", args: readonly string[] = []): Promise<void> {
    await this.stop(signal);
    await this.#start(args);
  }

  /** Freezes the process: no request gets a response until resume(). */
  freeze(): void {
    for (const pid of this.#pids) process.kill(pid, "SIGSTOP");
  }

  /** Whether every thread has stopped. A thread in fsync(2) finishes that call first. */
  async isFrozen(): Promise<boolean> {
    const threads = this.#pids.flatMap((pid) => readdirSync(`/proc/${pid}/task`).map((id) => Bun.file(`/proc/${pid}/task/${id}/status`)));
    // A thread may have ended meanwhile.
    const statuses = await Promise.all(threads.map((status) => status.text().catch(() => "")));
    return statuses.every((status) => /^State:\s+T/m.test(status));
  }

  resume(): void {
    for (const pid of this.#pids) process.kill(pid, "SIGCONT");
  }

  get #pids(): number[] {
    return [this.pid, ...this.serverPids.flat(), ...(this.#peers?.pids ?? [])];
  }

  /** Stops it, and gives the result of `kiseki serve --verify`. A cluster is verified while it still runs. */
  async stopAndVerify(): ReturnType<typeof run> {
    const cluster = this.#peers === null ? [] : ["--cluster", this.#peers.file];
    beginTeardown();
    if (this.#peers === null) await this.#end("SIGTERM");
    const verified = await run(KISEKI, ["serve", "--verify", "--data-dir", this.dataDir, ...cluster]);
    await this.#end("SIGTERM");
    return verified;
  }

  log(): string {
    return existsSync(this.logFile) ? readFileSync(this.logFile, "utf8") : "";
  }

  async [Symbol.asyncDispose](): Promise<void> {
    beginTeardown();
    await this.#end("SIGKILL");
  }

  /** The default ports of chunk servers may be another test's. */
  async #serverArgs(args: readonly string[]): Promise<string[]> {
    if (!args.includes("--chunk-servers")) return this.binary === KISEKI ? NO_SERVERS : [];
    // Each has a second port for tcp-direct.
    const count = 2 * Number(args[args.lastIndexOf("--chunk-servers") + 1]);
    if (count === 0 || args.includes("--chunk-server-port")) return [];
    if (count > this.#serverPorts.count) this.#serverPorts = { first: await freePortRange(count), count };
    return ["--chunk-server-port", String(this.#serverPorts.first)];
  }

  async #start(more: readonly string[] = []): Promise<void> {
    await this.#peers?.start(this.#options.env);
    // A port that the kernel chose could go to another process during a restart.
    if (this.#addr === "127.0.0.1:0") this.#addr = `127.0.0.1:${await freePort()}`;
    const listen = join(this.dataDir, "listen");
    rmSync(listen, { force: true });
    const site = isSiteConfiguration() && this.binary === KISEKI ? ["--chunk-servers", String(SITE_CHUNK_SERVERS)] : [];
    const own = [...site, ...MORE_ARGS, ...(this.#options.args ?? []), ...more];
    const args = [
      "serve",
      "--data-dir",
      this.dataDir,
      "--listen",
      this.#addr,
      ...(this.#peers === null ? [] : ["--cluster", this.#peers.file, "--node-id", "a"]),
      ...own,
      ...(await this.#serverArgs(own)),
    ];
    const log = openSync(this.logFile, "a");
    const logStart = this.log().length;
    // Only this line shows that the port of --http is open.
    const isPageOpen = (): boolean => !args.includes("--http") || this.log().includes("kiseki: serving on", logStart);
    const { openFiles, host } = this.#options;
    const limited = openFiles === undefined ? [] : ["prlimit", `--nofile=${openFiles}`];
    const child = Bun.spawn([...(host?.via ?? []), ...limited, this.binary, ...args], {
      env: cleanEnvironment(this.#options.env),
      stdio: ["ignore", log, log],
    });
    this.#process = child;
    const deadline = performance.now() + (this.#options.startTimeoutMs ?? DEADLINE_MS);
    for (;;) {
      const addr = existsSync(listen) ? readFileSync(listen, "utf8").trim() : "";
      if (addr !== "" && isPageOpen()) {
        this.#addr = addr;
        return;
      }
      if (child.exitCode !== null || performance.now() > deadline) {
        child.kill("SIGKILL");
        this.#process = null;
        throw new Error(`kiseki serve did not start (exit status ${child.exitCode}):\n${this.log()}`);
      }
      await Bun.sleep(START_POLL_MS);
    }
  }
}
