/**
 * Prints the public surface of a binary, one entry per line: observe.ts BINARY. It serves, mounts and runs every command that prints JSON. surface.ts runs it
 * in namespaces of its own, so the paths and ports here are private, and its processes end with it.
 *
 * A step that the binary does not support adds no entries and says why on standard error, so the same steps work for every release.
 */
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { AccessMode, Controller, Node } from "#csi/grpc/csi_pb.ts";
import { startEtcd } from "#node/cluster/testing/etcd.ts";
import { grpcClient } from "../csi/grpc-client.ts";
import { until } from "../support/deadline.ts";
import { poolsIn } from "../support/mount/staging.ts";
import { cleanEnvironment, type RunResult, run, runOk } from "../support/run.ts";
import { commandEntries, mountWordEntries } from "./command-line.ts";
import { jsonEntries, metricEntries } from "./shapes.ts";

const [binary = ""] = process.argv.slice(2);
const entries = new Set<string>();
const add = (found: readonly string[]): void => {
  for (const entry of found) entries.add(entry);
};

const [NODE_PORT, MOUNT_PAGE_PORT, NODE_PAGE_PORT, METRICS_PORT, UNUSED_PORT] = [9100, 9401, 9402, 9403, 9404];
const NODE = `--data-addr 127.0.0.1:${NODE_PORT} --credentials t.json`;
const CACHE = `--cache-dir ${process.cwd()}/cache`;
const PAGE_ROUTES = ["GET /", "GET /page.js", "GET /page.css", "GET /data", "GET /history", "GET /metrics"];
/** POST bodies are invalid on purpose: the response proves the route, and nothing is changed. /wipe takes no body, so it comes last. */
const MOUNT_ROUTES = [
  ...["/stats", "/metrics", "/status", "/settings", "/activity", "/quota", "/profile?ms=1", "/file?ino=1"].map((path) => `GET ${path}`),
  ...["/stage", "/warmup", "/release", "/handover", "/succession", "/wipe"].map((path) => `POST ${path}`),
];
const NODE_ROUTES = ["GET /status", "GET /address", "GET /site", "POST /backup/copied", "POST /backup"];

const has = (flag: string): boolean => entries.has(`flag kiseki ${flag} VALUE`);
const kiseki = (line: string): Promise<RunResult> => run(binary, line.split(" "));
const ok = (line: string): Promise<string> => runOk(binary, line.split(" "));

/** Runs `kiseki COMMAND ARGS --json`. `command` may include the flags that select another document. @returns its output */
async function json(command: string, args = ""): Promise<string> {
  const { stdout, stderr } = await kiseki(`${command} ${args} --json`.replace("  ", " "));
  if (stdout === "") console.error(`kiseki ${command}: ${stderr.trim()}`);
  else add(jsonEntries(`kiseki ${command}`, stdout));
  return stdout;
}

async function exitStatus(cause: string, line: string): Promise<void> {
  add([`exit ${(await kiseki(line)).status} ${cause}`]);
}

/** `where`: a port, or the path of a socket. */
async function routes(server: string, where: number | string, requests: readonly string[]): Promise<void> {
  for (const request of requests) {
    const [method = "", target = ""] = request.split(" ");
    const base = typeof where === "number" ? `http://127.0.0.1:${where}` : "http://localhost";
    const response = await fetch(base + target, { method, ...(typeof where === "string" ? { unix: where } : {}) });
    const route = `${method} ${target.split("?")[0]}`;
    if (response.status !== 404 && response.status !== 405) add([`route ${server} ${route}`]);
    if (method !== "GET" || !response.ok) await response.body?.cancel();
    else if (target === "/metrics") add(metricEntries(server.replace(/-.*/, ""), await response.text()));
    else if (typeof where === "string") add(jsonEntries(`${server} ${route}`, await response.text()));
  }
}

/** @returns a function that stops the node */
async function serve(more = ""): Promise<() => Promise<void>> {
  const page = has("serve --http") ? ` --http ${NODE_PAGE_PORT}` : "";
  const args = `serve --data-dir data --listen 127.0.0.1:${NODE_PORT} --log-level error${page}${more}`.split(" ");
  const node = Bun.spawn([binary, ...args], { env: cleanEnvironment(), stdio: ["ignore", "ignore", "inherit"] });
  await until(() => existsSync("data/listen"), "the node to listen");
  return async () => {
    node.kill("SIGTERM");
    add([`exit ${await node.exited} serve ends on SIGTERM`]);
  };
}

async function mount(): Promise<void> {
  const page = has("mount --http") ? ` --http ${MOUNT_PAGE_PORT}` : "";
  await ok(`mount mnt ${NODE} --tenant t --namespace default ${CACHE} --log-file mount.log --metrics 127.0.0.1:${METRICS_PORT}${page}`);
  await runOk("sh", ["-c", "mkdir -p mnt/set && head -c 5M /dev/urandom > mnt/set/file && sync mnt/set/file && ! rmdir mnt/set"]);
}

async function observeMount(): Promise<void> {
  await ok(`stage --dataset /set ${CACHE}`);
  await json("stage --status", CACHE);
  await runOk("cp", ["mnt/set/file", "/dev/null"]);
  for (const command of ["cache stats", "status", "quota", "fsck", "du", "compact"]) await json(command, "mnt");
  await json("du", "mnt --physical");
  await json("info", "mnt/set/file mnt/set");
  await json("status");
  await json("debug", "mnt --out debug.tar.gz");
  await json("clients", NODE);
  // Their lists have entries only while something happens.
  const load = Bun.spawn(["sh", "-c", "while [ ! -e stop ]; do echo x > mnt/busy; sync mnt/busy; cat mnt/busy; sleep 0.05; done"], {
    stdout: "ignore",
  });
  // No call waits here for a second.
  const isFilled = (text: string): boolean => !/(?<!"waitingCalls":\s*)\[\]/.test(text);
  await until(async () => isFilled(await json("stats", "mnt --count 1 --operations")), "stats to see operations");
  await until(async () => isFilled(await json("profile", "mnt --count 1")), "profile to see operations");
  await Bun.write("stop", "");
  await load.exited;
  await ok(`stage --release /set ${CACHE}`);
  await json("warmup", "mnt/set");
  await json("bench", "mnt --size 1M --files 10");
  await routes("mount-metrics", METRICS_PORT, ["GET /metrics"]);
  if (has("mount --http")) await routes("mount-page", MOUNT_PAGE_PORT, PAGE_ROUTES);
  await json("scrub", `${CACHE} --dry-run`);
  await routes("mount-control", `${poolsIn("cache")[0]}/control.sock`, MOUNT_ROUTES);
  await json("cache wipe", "mnt");
}

async function observeNode(): Promise<void> {
  await json("policy get", "--data-dir data");
  await json("policy show-effective", NODE);
  await json("tenant list", "--ca data/pki");
  await json("tenant limit", "t --data-dir data --bytes 1T --inodes 1M --namespaces 10");
  await json("namespace create", `extra ${NODE}`);
  await json("namespace rename", `extra other ${NODE}`);
  await json("namespace list", NODE);
  await json("status --data-addr", `127.0.0.1:${NODE_PORT} --ca data/pki`);
  for (const command of ["quota", "transports", "doctor", "gc", "migrate"]) await json(command, NODE);
  await json("tenant rotate", `t ${NODE} --rewrite`);
  await json("backup", "--data-dir data --to backup");
  await json("restore --list", "--from backup");
  await json("restore --check", "--from backup");
  // The backups of 0.10.0 have the CA's key, and that release refuses --ca here.
  const ca = [...new Bun.Glob("backup/points/*/pki/ca.key").scanSync()].length > 0 ? "" : " --ca data";
  await json("restore", `--from backup --data-dir restored --revocations-from data${ca}`);
  if (has("serve --http")) await routes("node-page", NODE_PAGE_PORT, PAGE_ROUTES);
  if (existsSync("data/control.sock")) await routes("node-control", "data/control.sock", NODE_ROUTES);
}

async function observeDatasets(): Promise<void> {
  const [root, tree] = ["kiseki://versions", "kiseki://versions/tree"];
  await runOk("sh", ["-c", "mkdir tree && echo a > tree/file && ln -s file tree/link"]);
  await json("namespace create", `versions ${NODE} --owner 0:0 --mode 2770 --bytes 1G --inodes 1K --ca data/pki`);
  await json("sync", `tree ${tree} ${NODE}`);
  await json("snapshot create", `${root} v1 ${NODE}`);
  await runOk("sh", ["-c", "echo more >> tree/file"]);
  await ok(`sync tree ${tree} ${NODE}`);
  await json("ls", `${tree} ${NODE}`);
  await json("ls", `kiseki:// ${NODE}`);
  for (const command of ["diff", "restore", "hold"]) await json(`snapshot ${command}`, `${tree} v1 ${NODE}`);
  await ok(`snapshot create ${root} v2 ${NODE}`);
  await json("snapshot create", `${root} v3 --keep 1 ${NODE}`);
  await json("snapshot list", `${root} ${NODE}`);
  await ok("tenant issuer t --ca data/pki --credentials t.json --label test --out issuer.json");
  const asIssuer = `--data-addr 127.0.0.1:${NODE_PORT} --credentials issuer.json`;
  await ok(`tenant grant t ${asIssuer} --namespace versions@v1 --expires 1h --out grant.json`);
  await json("tenant grants", `t ${asIssuer}`);
  await json("tenant list", "--ca data/pki");
  await routes("node-page", NODE_PAGE_PORT, ["GET /metrics"]);
  for (const command of ["release", "delete"]) await json(`snapshot ${command}`, `${root} v1 ${NODE}`);
}

/** Starts a part of the CSI driver, with its metrics. @returns a function that stops it */
async function startCsi(line: string, socket: string): Promise<() => Promise<void>> {
  const args = `csi ${line} --data-addr 127.0.0.1:${NODE_PORT} --metrics 127.0.0.1:${METRICS_PORT} --log-level error`.split(" ");
  const child = Bun.spawn([binary, ...args], { env: cleanEnvironment(), stdio: ["ignore", "ignore", "inherit"] });
  const hasMetrics = (): Promise<boolean> => fetch(`http://127.0.0.1:${METRICS_PORT}/metrics`).then(Boolean, () => false);
  await until(async () => existsSync(socket) && (await hasMetrics()), `kiseki csi ${line} to listen`);
  return async () => {
    child.kill("SIGTERM");
    await child.exited;
  };
}

/** The empty requests fail, so that the metrics of errors have their labels. */
async function observeCsi(): Promise<void> {
  const stopController = await startCsi("controller --credentials issuer.json --socket controller.sock", "controller.sock");
  const controller = grpcClient(Controller, `${process.cwd()}/controller.sock`);
  await controller.createVolume().catch(() => undefined);
  await routes("csi-controller", METRICS_PORT, ["GET /metrics", "GET /healthz", "GET /readyz"]);
  await stopController();

  const kubelet = `${process.cwd()}/kubelet`;
  const socket = `${kubelet}/plugins/kiseki.csi/csi.sock`;
  const volume = { volumeId: "versions", stagingTargetPath: `${kubelet}/volume` };
  for (const path of [`${kubelet}/plugins_registry`, volume.stagingTargetPath]) mkdirSync(path, { recursive: true });
  await ok(
    `tenant grant t --data-addr 127.0.0.1:${NODE_PORT} --credentials issuer.json --namespace versions --expires 1h --out volume.json`,
  );
  const stopPlugin = await startCsi(`node --node-name m --kubelet-dir ${kubelet} ${CACHE} --stop-timeout 0`, socket);
  const plugin = grpcClient(Node, socket);
  await plugin.nodeStageVolume().catch(() => undefined);
  await plugin.nodeStageVolume({
    ...volume,
    volumeCapability: { mount: {}, accessMode: { mode: AccessMode.MULTI_NODE_MULTI_WRITER } },
    secrets: { "credentials.json": readFileSync("volume.json", "utf8") },
  });
  await until(async () => {
    await routes("csi-node", METRICS_PORT, ["GET /metrics"]);
    return entries.has("metric csi kiseki_csi_volume_cache_bytes gauge");
  }, "the volume's mount to respond");
  await plugin.nodeUnstageVolume(volume);
  await stopPlugin();
}

/** Only a namespace with files is kept after its deletion. */
async function observeDeletion(): Promise<void> {
  await json("namespace delete", `default ${NODE} --force --keep 1d`);
  await json("namespace list --deleted", NODE);
  await json("namespace undelete", `default ${NODE}`);
}

async function observeExitStatuses(): Promise<void> {
  await exitStatus("success", `namespace list ${NODE}`);
  await exitStatus("namespace exists", `namespace create default ${NODE}`);
  await exitStatus("umount of a plain directory", "umount data");
  await exitStatus("unknown command", "nosuch");
  await exitStatus("unknown flag", "mount mnt --nosuch");
  await exitStatus("missing argument", "umount");
  await exitStatus("invalid value", `mount mnt ${NODE} -o cache_mode=nosuch`);
  await exitStatus("no node at the address", `namespace list --data-addr 127.0.0.1:${UNUSED_PORT} --credentials t.json`);
  await ok("tenant create shredded --ca data/pki --out shredded.json");
  await ok(`tenant shred shredded --data-addr 127.0.0.1:${NODE_PORT} --credentials shredded.json --yes`);
  await exitStatus("shredded tenant", `namespace list --data-addr 127.0.0.1:${NODE_PORT} --credentials shredded.json`);
}

async function observeCluster(): Promise<void> {
  const { url } = await startEtcd("etcd");
  mkdirSync("chunks");
  const init = `cluster init --ca data/pki --etcd ${url} --chunks chunks --lease 30s --out cluster.json`;
  await until(async () => (await kiseki(init)).status === 0, "etcd to respond");
  await json("cluster import", "--cluster cluster.json --data-dir data --node-id a");
  const stop = await serve(" --cluster cluster.json --node-id a");
  await mount();
  await json("cluster status", "--cluster cluster.json");
  await json("status", "mnt");
  await until(async () => {
    await routes("node-page", NODE_PAGE_PORT, ["GET /metrics"]);
    return entries.has("metric node kiseki_etcd_member_size_bytes{member}");
  }, "the node to have polled etcd");
  await routes("node-control", "data/control.sock", ["GET /status"]);
  await ok("umount mnt");
  await stop();
  await exitStatus("cluster status with a node down", "cluster status --cluster cluster.json");
}

add(await commandEntries(binary));
add(await mountWordEntries(binary, [...entries]));
mkdirSync("mnt");
const stop = await serve();
await ok("tenant create t --ca data/pki --out t.json");
// A key rewrite waits for one such interval.
await ok("policy set key_health_interval_ms=1000 --data-dir data");
await mount();
await observeMount();
await observeExitStatuses();
await observeNode();
await (entries.has("flag kiseki umount --json") ? json("umount", "mnt") : ok("umount mnt"));
await observeDeletion();
if (entries.has("command kiseki sync")) await observeDatasets();
if (entries.has("command kiseki csi")) await observeCsi();
await stop();
await exitStatus("serve --verify of sound data", "serve --verify --data-dir data");
await json("gc --data-dir", "data");
if (entries.has("command kiseki cluster")) await observeCluster();
await Bun.write(Bun.stdout, `${[...entries].join("\n")}\n`);
process.exit();
