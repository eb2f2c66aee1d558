/** kiseki with a single node, mounted in the background as users do. */
import { existsSync, mkdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { requireAddress } from "#common/protocol/address.ts";
import { until } from "#test/support/deadline.ts";
import { freePort } from "#test/support/free-port.ts";
import { isMounted, runOk, tempDirectory } from "#test/support/harness.ts";
import { DelayRelay } from "#test/support/node/delay-relay.ts";
import type { Filesystem, MountOptions, Subject } from "../harness/scenario.ts";
import { AS_USER, STEP_TIMEOUT_MS, shell, USER_ID } from "../harness/workload.ts";
import { type Daemon, detachAtEnd, memoryDirectory, startDaemon } from "./daemon.ts";
import { kisekiJobs } from "./kiseki-jobs.ts";
import { startS3 } from "./s3.ts";
import { behindSlowLink } from "./slow-link.ts";

const SNAPSHOT = "bench";
/** About the time to the first byte of a cloud's object store. */
export const STORE_LATENCY_MS = 20;

interface Setup {
  readonly serve?: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** The options of every mount. */
  readonly mount?: readonly string[];
  /** Whether the subject imports with kiseki sync. */
  readonly syncs?: boolean;
  /** Whether the mounts have a grant, as those of jobs do, instead of the tenant's own credentials. */
  readonly hasGrant?: boolean;
  /** Whether its jobs have cache_shared. */
  readonly keepsPools?: boolean;
  readonly hasRelay?: boolean;
  /** Whether the mounts reach the node over the link of slow-link.ts. */
  readonly hasSlowLink?: boolean;
  /** Whether a node on S3 has a chunk cache. Without one, every read goes to the store. */
  readonly hasChunkCache?: boolean;
}

interface Connection {
  readonly addr: string;
  /** The file of the mounts. */
  readonly credentials: string;
  /** The tenant's own file, which a snapshot needs. */
  readonly tenantCredentials: string;
  /** The words that run a command in the clients' network. */
  readonly inNetwork: readonly string[];
}

async function startKiseki(binary: string, setup: Setup): Promise<Filesystem> {
  const home = tempDirectory("kiseki-");
  const [data, tenantCredentials] = [join(home, "node"), join(home, "t.json")];
  const serve = async (listen: string): Promise<Daemon> => {
    const started = startDaemon([binary, "serve", "--data-dir", data, "--listen", listen, ...(setup.serve ?? [])], setup.env);
    await until(() => started.isRunning() && existsSync(join(data, "listen")), "the node to listen");
    return started;
  };
  let node = await serve(`127.0.0.1:${await freePort()}`);
  await runOk(binary, ["tenant", "create", "t", "--ca", join(data, "pki"), "--out", tenantCredentials]);
  const addr = readFileSync(join(data, "listen"), "utf8").trim();
  const credentials = setup.hasGrant === true ? join(home, "job.json") : tenantCredentials;
  if (setup.hasGrant === true) {
    const issuer = ["--ca", join(data, "pki"), "--data-addr", addr, "--credentials", tenantCredentials];
    await runOk(binary, ["tenant", "grant", "t", ...issuer, "--namespace", "default:rw", "--expires", "7d", "--out", credentials]);
  }
  const relay = setup.hasRelay === true ? await DelayRelay.open(addr) : null;
  const restartCold = async (): Promise<void> => {
    await node.stop();
    for (const name of ["listen", "chunk-cache"]) rmSync(join(data, name), { recursive: true, force: true });
    node = await serve(addr);
  };
  const inNetwork = setup.hasSlowLink === true ? await behindSlowLink([requireAddress(addr).port]) : [];
  const connection = { addr: relay?.addr ?? addr, credentials, tenantCredentials, inNetwork };
  const filesystem = await mountKiseki(binary, connection, setup, restartCold);
  return relay === null ? filesystem : { ...filesystem, relay };
}

/** Gives `home` to the ordinary user, with copies of the binary and the credentials. Returns the arguments of env(1) that run that binary. */
async function installForUser(binary: string, credentials: string, home: string): Promise<string[]> {
  await shell(`cp -f "$1" "$3/kiseki"; cp "$2" "$3/t.json"; chown -R ${USER_ID}:${USER_ID} "$3"`, binary, credentials, home);
  const variables = [`HOME=${home}`, `XDG_RUNTIME_DIR=${home}`, `KISEKI_CREDENTIALS=${home}/t.json`, "KISEKI_DEBUG_KERNEL=6.8"];
  return [...variables, ...AS_USER, "env", `--chdir=${home}`, join(home, "kiseki")];
}

async function mountKiseki(binary: string, connection: Connection, setup: Setup, restartCold: () => Promise<void>): Promise<Filesystem> {
  const home = tempDirectory("client-");
  const memory = memoryDirectory();
  const path = join(home, "mnt");
  const forNode = [`KISEKI_DATA_ADDR=${connection.addr}`, `KISEKI_CREDENTIALS=${connection.credentials}`];
  let command = [binary];
  const kiseki = (...words: string[]): Promise<string> =>
    runOk("env", [...forNode, ...connection.inNetwork, ...command, ...words], { timeoutMs: STEP_TIMEOUT_MS });
  mkdirSync(path);

  let cacheDir = "";
  let hasSnapshot = false;
  const remount = async ({
    cacheOnDisk = false,
    snapshot = false,
    coldServer = false,
    asUser = false,
    tuning = [],
  }: MountOptions = {}): Promise<void> => {
    if (snapshot && !hasSnapshot)
      await runOk(binary, ["snapshot", "create", path, SNAPSHOT, "--credentials", connection.tenantCredentials], {
        timeoutMs: STEP_TIMEOUT_MS,
      });
    hasSnapshot ||= snapshot;
    if (isMounted(path)) await kiseki("umount", path);
    if (coldServer) await restartCold();
    command = asUser ? await installForUser(binary, connection.credentials, home) : [binary];
    // After the node's start, so that the mount ends before it.
    detachAtEnd(path, () => kiseki("umount", path));
    cacheDir = join(cacheOnDisk ? home : memory, "cache");
    const options = [`cache_dir=${cacheDir}`, ...(setup.mount ?? []), ...tuning, ...(snapshot ? [`snapshot=${SNAPSHOT}`] : [])];
    await kiseki("mount", path, "--log-file", join(home, "mount.log"), "-o", options.join());
  };
  const stage = async (name: string): Promise<void> => void (await kiseki("stage", "--dataset", `/${name}`, "--cache-dir", cacheDir));
  const pid = async (): Promise<number> => Number(/"pid":\s*(\d+)/.exec(await kiseki("cache", "stats", "--json", path))?.[1]);
  const importTree = (source: string, name: string): Promise<number> =>
    shell('env "$@"', ...forNode, binary, "sync", source, `kiseki://default/${name}`);
  await remount();
  const another = (): Promise<Filesystem> => mountKiseki(binary, connection, setup, restartCold);
  const jobs = kisekiJobs({
    binary,
    variables: forNode,
    options: [`snapshot=${SNAPSHOT}`, ...(setup.mount ?? [])],
    keepsPools: setup.keepsPools === true,
  });
  return { path, remount, another, stage, pid, jobs, ...(setup.syncs === true ? { importTree } : {}) };
}

export function kisekiSubject(name: string, setup: Setup = {}): Subject {
  return { name, isKiseki: true, start: (binary) => startKiseki(binary, setup) };
}

/** The node keeps its chunks in an S3 server, behind a proxy that delays each request. */
export function kisekiOnS3(name: string, delayMs: number, setup: Setup = {}): Subject {
  const start = async (binary: string): Promise<Filesystem> => {
    const { s3, caFile } = await startS3(delayMs);
    const serve = [...s3.args("bench"), ...(setup.hasChunkCache === true ? [] : ["--chunk-cache-max", "0"])];
    const env = { ...s3.environment, NODE_EXTRA_CA_CERTS: caFile };
    return { ...(await startKiseki(binary, { ...setup, serve, env })), store: s3.meter };
  };
  return { name, isKiseki: true, start };
}

export const KISEKI_DEFAULT = kisekiSubject("kiseki");
