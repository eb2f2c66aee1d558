/** kiseki with a single node, mounted in the background as users do. */
import { copyFileSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { requireAddress } from "#common/protocol/address.ts";
import { until } from "#test/support/deadline.ts";
import { freePort } from "#test/support/free-port.ts";
import { isMounted, runOk, tempDirectory } from "#test/support/harness.ts";
import { DelayRelay } from "#test/support/node/delay-relay.ts";
import type { Filesystem, MountOptions, Subject } from "../harness/scenario.ts";
import { AS_USER, giveToUser, readable } from "../harness/user.ts";
import { STEP_TIMEOUT_MS, shell } from "../harness/workload.ts";
import { type Daemon, detachAtEnd, memoryDirectory, startDaemon } from "./daemon.ts";
import { kisekiJobs } from "./kiseki-jobs.ts";
import { startS3 } from "./s3.ts";
import { behindSlowLink } from "./slow-link.ts";

const SNAPSHOT = "bench";
/** About the time to the first byte of a cloud's object store. */
export const STORE_LATENCY_MS = 20;
/** The value that contrib/slurm/prolog.sh sets. */
const PROLOG_READ_AHEAD_KIB = 1_024;

interface Setup {
  readonly serve?: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** The options of every mount. */
  readonly mount?: readonly string[];
  /** Whether the subject imports with kiseki sync. */
  readonly syncs?: boolean;
  /** Whether the mounts have a grant, as those of jobs do, instead of the tenant's own credentials. */
  readonly hasGrant?: boolean;
  /** Whether the ordinary user mounts and runs the applications, instead of root. */
  readonly asUser?: boolean;
  /** The default of this option of remount(). */
  readonly hasPrologReadAhead?: boolean;
  /** The mounts use only the features of this version of Linux. */
  readonly kernel?: string;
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

/** Gives `home` to the ordinary user, with a copy of the credentials. Returns the words that run the binary as that user. */
async function installForUser(binary: string, credentials: string, home: string): Promise<string[]> {
  const copy = join(giveToUser(home), "credentials.json");
  copyFileSync(credentials, copy);
  return [...AS_USER, `HOME=${home}`, `XDG_RUNTIME_DIR=${home}`, `KISEKI_CREDENTIALS=${giveToUser(copy)}`, await readable(binary)];
}

async function mountKiseki(binary: string, connection: Connection, setup: Setup, restartCold: () => Promise<void>): Promise<Filesystem> {
  const home = tempDirectory("client-");
  const memory = memoryDirectory();
  const path = join(home, "mnt");
  const forNode = [`KISEKI_DATA_ADDR=${connection.addr}`, `KISEKI_CREDENTIALS=${connection.credentials}`];
  const { asUser = false, kernel } = setup;
  const command = [
    ...forNode,
    ...(kernel === undefined ? [] : [`KISEKI_DEBUG_KERNEL=${kernel}`]),
    ...connection.inNetwork,
    ...(asUser ? await installForUser(binary, connection.credentials, home) : [binary]),
  ];
  const kiseki = (...words: string[]): Promise<string> => runOk("env", [...command, ...words], { timeoutMs: STEP_TIMEOUT_MS });
  mkdirSync(path);
  if (asUser) for (const directory of [path, memory]) giveToUser(directory);

  let cacheDir = "";
  let hasSnapshot = false;
  const remount = async ({
    cacheOnDisk = false,
    snapshot = false,
    coldServer = false,
    hasPrologReadAhead = setup.hasPrologReadAhead ?? false,
  }: MountOptions = {}): Promise<void> => {
    if (isMounted(path)) await kiseki("umount", path);
    if (snapshot && !hasSnapshot) {
      const asTenant = ["--data-addr", connection.addr, "--credentials", connection.tenantCredentials];
      await runOk(binary, ["snapshot", "create", "kiseki://default", SNAPSHOT, ...asTenant], { timeoutMs: STEP_TIMEOUT_MS });
    }
    hasSnapshot ||= snapshot;
    if (coldServer) await restartCold();
    // After the node's start, so that the mount ends before it.
    detachAtEnd(path, () => kiseki("umount", path));
    cacheDir = join(cacheOnDisk ? home : memory, "cache");
    const options = [`cache_dir=${cacheDir}`, ...(setup.mount ?? []), ...(snapshot ? [`snapshot=${SNAPSHOT}`] : [])];
    await kiseki("mount", path, "--log-file", join(home, "mount.log"), "-o", options.join());
    if (hasPrologReadAhead) writeFileSync(`/sys/class/bdi/${mountAt(path)?.device}/read_ahead_kb`, String(PROLOG_READ_AHEAD_KIB));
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
  return { path, asUser, remount, another, stage, pid, jobs, ...(setup.syncs === true ? { importTree } : {}) };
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
/** The mount that a job gets from `kiseki run`. */
export const KISEKI_JOB = kisekiSubject("kiseki", { hasGrant: true, asUser: true });
