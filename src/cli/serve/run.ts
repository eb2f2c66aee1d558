/** Implements `kiseki serve`: validates the options, and runs a storage node in the foreground or verifies or repairs its data. */

import { existsSync } from "node:fs";
import { hostname } from "node:os";
import { resolve } from "node:path";
import { failureOf } from "#client/assembly/error-messages.ts";
import type { LogLevel } from "#common/config/mount-config.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { parseSeconds, parseSize } from "#common/config/syntax/units.ts";
import { pageFailure } from "#common/dashboard/page-failure.ts";
import { createLogger, reopenLog } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped, whileServing } from "#common/process/lifecycle/stop-signal.ts";
import { machineSize } from "#common/process/system/machine-size.ts";
import { type Address, formatAddress, requireAddress } from "#common/protocol/address.ts";
import { TCP_DIRECT } from "#common/protocol/fabric/providers.ts";
import { TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import { VERSION } from "#common/version.ts";
import { raiseOpenFilesLimit } from "#ffi/libc/rlimit.ts";
import { type ClusterFile, readClusterFile } from "#node/cluster/cluster-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { divideDescriptors } from "#node/datadir/descriptors.ts";
import { repairDataDirectory } from "#node/maintenance/repair/repair.ts";
import { type VerifyReport, verifyDataDirectory } from "#node/maintenance/verify.ts";
import type { StorageNodeOptions } from "#node/node-storage.ts";
import { spawnServer } from "#node/serving/child-servers/child-process.ts";
import { StorageNode } from "#node/storage-node.ts";
import { requireOneEtcd } from "../cluster/check-etcd.ts";
import { chunksOf } from "../shared/options/chunks-options.ts";
import { counted } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";
import { cacheDisksOf } from "./cache-disks.ts";
import { serverPortsOf } from "./chunk-servers.ts";
import { fabricsOf } from "./fabrics.ts";
import { becomeNodeUser } from "./node-user.ts";
import { openPage, pageAddress } from "./open-page.ts";
import type { ServeOptions } from "./options.ts";

/** Parses "0.0.0.0:9100", "[::]:9100" or ":9100". Unlike in an address to connect to, port 0 is allowed. */
function parseListen(text: string): { host: string; port: number } {
  const match = /^(?:\[([0-9A-Fa-f:.]+)\]|([A-Za-z0-9._-]*))(?::(\d{1,5}))?$/.exec(text);
  const port = Number(match?.[3] ?? 9100);
  if (match === null || port > 65_535)
    throw usageError(`--listen ${text}: expected HOST:PORT, such as 0.0.0.0:9100, with a port up to 65535`);
  return { host: match[1] ?? (match[2] || "0.0.0.0"), port };
}

/** Converts a startup error into a one-line CommandError. */
function startFailure(error: unknown, { listen, dataDir }: Pick<ServeOptions, "listen" | "dataDir">): unknown {
  if (!(error instanceof Error)) return error;
  const code = "code" in error ? error.code : undefined;
  if (code === "SQLITE_FULL")
    return new CommandError(ExitStatus.failure, `${dataDir}: the metadata disk is full, and has no reserve left; free 64 MiB on it`);
  if (code === "EADDRINUSE") return new CommandError(ExitStatus.failure, `${listen}: address already in use; give another --listen`);
  if (code === "EADDRNOTAVAIL")
    return new CommandError(ExitStatus.failure, `${listen}: not an address of this machine; give another --listen`);
  if (code === "ENOTFOUND" || code === "EAI_AGAIN") {
    return new CommandError(ExitStatus.failure, `${listen}: no such host; give an address of this machine as --listen`);
  }
  if (code === "EACCES" && error.message.includes("listen")) return new CommandError(ExitStatus.failure, `${listen}: permission denied`);
  return failureOf(error).stack === undefined ? error : new CommandError(ExitStatus.failure, messageOf(error), { cause: error });
}

function print(line: string): void {
  process.stdout.write(`${line}\n`);
}

async function findCorruptions(dataDir: string, cluster: string | undefined): Promise<VerifyReport> {
  if (cluster === undefined) return await verifyDataDirectory(dataDir, print);
  const { verifyCluster } = await import("#node/recovery/backup/verify-cluster.ts");
  const { withEtcdErrors, fileOf } = await import("../shared/connect/cluster-file.ts");
  const file = fileOf({ cluster });
  const stop = untilStopped();
  return await withEtcdErrors(file, () => verifyCluster(file, dataDir, stop, print)).catch((error: unknown) => {
    throw stop.aborted ? new CommandError(ExitStatus.failure, "interrupted; the verification is incomplete") : error;
  });
}

async function verify(dataDir: string, cluster: string | undefined): Promise<void> {
  const report = await findCorruptions(dataDir, cluster).catch((error: unknown) => {
    throw startFailure(error, { listen: "", dataDir });
  });
  process.stdout.write(
    `kiseki: ${report.namespaces} namespaces, ${report.chunks} chunks, ${report.damages} damages, ${report.unreferenced} chunks that nothing refers to\n`,
  );
  if (report.damages > 0)
    throw new CommandError(ExitStatus.failure, `${dataDir}: ${counted(report.damages, "corrupt item")}, listed above`);
}

/** Losses fail the command although the node can start, so that a script does not take the data for complete. */
async function repair(dataDir: string): Promise<void> {
  process.umask(0o077);
  const { databases, repaired, withLosses, failed } = await repairDataDirectory(dataDir, print).catch((error: unknown) => {
    throw startFailure(error, { listen: "", dataDir });
  });
  print(`kiseki: ${counted(databases, "database")} checked, ${repaired} repaired, ${withLosses} with losses`);
  if (failed > 0) throw new CommandError(ExitStatus.failure, `${dataDir}: ${counted(failed, "database")} not repaired, listed above`);
  if (withLosses > 0) throw new CommandError(ExitStatus.failure, `${dataDir}: the node can start, but has the losses listed above`);
}

/** A start that cannot succeed must not leave a data directory with new cluster keys behind. */
function checkListen(host: string, port: number): void {
  Bun.listen({ hostname: host, port, socket: { data() {} } }).stop(true);
}

/** Checks that the node can listen on the address of --http. @throws CommandError */
function checkPage(address: Address): void {
  try {
    checkListen(address.host, address.port);
  } catch (error) {
    throw pageFailure("--http", address, error);
  }
}

async function startNode(options: Omit<StorageNodeOptions, "descriptors">): Promise<StorageNode> {
  if (!existsSync(new DataDirectory(options.dataDir).database)) checkListen(options.host, options.port);
  const limit = raiseOpenFilesLimit();
  const budget = divideDescriptors(limit);
  // With tcp-direct, a connection for chunks has a second socket.
  const sockets = options.fabrics?.some(({ name }) => name === TCP_DIRECT) ? 2 : 1;
  const descriptors = { ...budget, connections: Math.ceil(budget.connections / sockets) };
  options.logger.debug({ limit, ...descriptors }, "open files");
  return await StorageNode.start({ ...options, descriptors });
}

/** The node's cluster settings, from --cluster, --node-id and --advertise. @throws CommandError */
function clusterOf(options: ServeOptions, host: string): StorageNodeOptions["cluster"] {
  if (options.cluster === undefined) {
    if (options.nodeId === undefined && options.advertise === undefined) return undefined;
    throw new UsageError("--node-id and --advertise are for a node of a cluster: give --cluster FILE");
  }
  if (options.chunks !== undefined) throw new UsageError("--chunks: the cluster file sets the chunk store; leave --chunks out");
  if (options.restored === true) throw new UsageError("--restored is for a single node; start a cluster node with an empty data directory");
  const node = options.nodeId ?? hostname();
  if (!TENANT_NAME_PATTERN.test(node))
    throw usageError(`--node-id ${node}: use 1 to 64 of a-z, 0-9, ".", "_", "-", beginning and ending with a letter or digit`);
  if (options.advertise === undefined && /^[0.:]+$/.test(host))
    throw new UsageError("--advertise HOST:PORT is needed: clients cannot connect to the wildcard address of --listen");
  const addresses = options.advertise === undefined ? [] : parseAddresses(options.advertise);
  if (addresses === null || addresses.length > 1) throw usageError(`--advertise ${options.advertise}: expected HOST:PORT`);
  const address = addresses[0] === undefined ? null : formatAddress(addresses[0]);
  try {
    return { file: readClusterFile(resolve(options.cluster)), node, address };
  } catch (error) {
    throw new CommandError(ExitStatus.failure, messageOf(error), { cause: error });
  }
}

/** The address of the object store, or undefined if the cluster's chunks are in a directory. */
function inObjectStore({ chunks }: ClusterFile): string | undefined {
  return chunks.startsWith("/") ? undefined : chunks;
}

/** Returns when the node has stopped. @throws CommandError */
export async function serve(options: ServeOptions): Promise<void> {
  const dataDir = resolve(options.dataDir);
  becomeNodeUser(dataDir);
  const { host, port } = parseListen(options.listen);
  const gcGraceMs = parseSeconds(options.gcGrace);
  const scrubBytesPerSecond = options.scrubRate === undefined ? undefined : parseSize(options.scrubRate);
  if (scrubBytesPerSecond === null) throw usageError(`--scrub-rate ${options.scrubRate}: expected bytes per second, such as 20M`);
  if (gcGraceMs === null) throw usageError(`--gc-grace ${options.gcGrace}: expected a time, such as 30m or 1h`);
  const metadataBackupIntervalMs = parseSeconds(options.metadataBackupInterval);
  if (metadataBackupIntervalMs === null)
    throw usageError(`--metadata-backup-interval ${options.metadataBackupInterval}: expected a time, such as 15m, or 0`);
  const fabrics = await fabricsOf(options, host, port);
  if (options.verify === true) {
    await verify(dataDir, options.cluster);
    return;
  }
  if (options.repair === true) {
    await repair(dataDir);
    return;
  }
  const cluster = clusterOf(options, host);
  const chunks = chunksOf(cluster === undefined ? options : { ...options, chunks: inObjectStore(cluster.file) }, cluster?.file.access);
  const cacheDisks = await cacheDisksOf(options.chunkCacheDir ?? []);
  const page = pageAddress(options);
  const tcpDirect = fabrics.find(({ name }) => name === TCP_DIRECT);
  const ports = {
    // Two containers of one host may listen on the same port, and advertise different ones.
    node: cluster?.address == null ? port : requireAddress(cluster.address).port,
    own: [port, page?.port ?? 0, tcpDirect?.port ?? 0],
    hasTcpDirect: tcpDirect !== undefined,
  };
  const chunkServers = { ...serverPortsOf(options, ports, machineSize), start: spawnServer, logLevel: options.logLevel };
  const directory = new DataDirectory(dataDir);
  const { database, pki } = directory;
  if (page !== null && !existsSync(database)) checkPage(page);
  // A member that was down during kiseki cluster init has not been checked yet.
  if (cluster !== undefined && !existsSync(database))
    await requireOneEtcd(cluster.file).catch((error: unknown) => {
      throw startFailure(error, options);
    });
  const createsCa = cluster === undefined && !existsSync(pki);
  // SQLite creates its files with mode 0644, and other users must not read them.
  process.umask(0o077);
  const logger = createLogger(options.logLevel as LogLevel, options.logFile === undefined ? null : resolve(options.logFile), {
    isOfNode: true,
  });
  const stopped = whileServing(() => reopenLog(logger));
  const restored = options.restored === true;
  const node = await startNode({
    dataDir,
    host,
    port,
    gcGraceMs,
    metadataBackupIntervalMs,
    ...(scrubBytesPerSecond === undefined ? {} : { scrubBytesPerSecond }),
    restored,
    rewriteMetadata: options.rewriteMetadata === true,
    cluster,
    fabrics,
    chunks: { ...chunks, cacheDisks, hasMoved: cluster?.file.moves !== undefined },
    chunkServers,
    version: VERSION,
    transport: tcpTls,
    logger,
    stop: stopped,
  }).catch((error: unknown) => {
    if (stopped.aborted && error === stopped.reason) return null;
    throw startFailure(error, options);
  });
  if (node === null) return;
  if (createsCa) logger.info({ pki }, "created a certificate authority; give this directory to kiseki tenant create as --ca");
  const pageServer = page === null ? null : await openPage(page, options, node, logger);
  const stop = async (): Promise<void> => {
    await pageServer?.close();
    await node.stop();
  };
  try {
    // Scripts take this file as the sign that every port is open.
    directory.announce(node.address);
  } catch (error) {
    await stop();
    throw startFailure(error, options);
  }
  process.stdout.write(`kiseki: serving on ${node.address}, data in ${dataDir}\n`);
  const { failed } = node;
  const ended = AbortSignal.any([stopped, failed]);
  if (!ended.aborted) await new Promise((resolve) => ended.addEventListener("abort", resolve, { once: true }));
  logger[failed.aborted ? "error" : "info"]({ reason: String(ended.reason) }, "stopping");
  await stop();
  if (failed.aborted) throw startFailure(failed.reason, options);
}
