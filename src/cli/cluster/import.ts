/** Implements `kiseki cluster import`: converts a single node's data directory into that of a cluster node. */
import { resolve } from "node:path";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { readPlace } from "#node/chunks/place-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { importDirectory } from "#node/recovery/import-directory.ts";
import { fileOf, withEtcdErrors } from "../shared/connect/cluster-file.ts";
import { chunksOf } from "../shared/options/chunks-options.ts";
import { explainingInterruption } from "../shared/output/interruption.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import { requireOneEtcd } from "./check-etcd.ts";
import type { ClusterImportOptions } from "./options.ts";

/** @throws CommandError */
export function checkNodeId(nodeId: string): void {
  if (!TENANT_NAME_PATTERN.test(nodeId))
    throw usageError(`--node-id ${nodeId}: use 1 to 64 of a-z, 0-9, ".", "_", "-", beginning and ending with a letter or digit`);
}

/** @throws CommandError, NodeError, and system errors */
export async function clusterImport(options: ClusterImportOptions): Promise<void> {
  const { nodeId, json } = options;
  checkNodeId(nodeId);
  const file = fileOf(options);
  const dataDir = resolve(options.dataDir);
  const chunks = chunksOf(options, file.access);
  const oldStore = readPlace(new DataDirectory(dataDir).chunksPlace);
  await requireOneEtcd(file);
  process.umask(0o077);
  const stop = untilStopped();
  using line = new ProgressLine("import", json === true);
  const job = importDirectory({
    file,
    node: nodeId,
    dataDir,
    chunks,
    isRestored: options.restored === true,
    stop,
    onProgress: (done, total, copied) =>
      line.show(done, total, () => `${humanCount(done)} of ${counted(total, "chunk")}, ${humanBytes(copied)} copied`),
    onCorruption: (corruption) => void process.stderr.write(`kiseki: ${corruption}\n`),
  });
  const report = await explainingInterruption(
    withEtcdErrors(file, () => job),
    stop,
  );
  line[Symbol.dispose]();
  if (json === true) process.stdout.write(`${JSON.stringify(report)}\n`);
  if (report.damages > 0)
    throw new CommandError(
      ExitStatus.failure,
      `${dataDir}: not imported: ${counted(report.damages, "corrupt item")}, listed above; start the single node and run kiseki fsck to find the files`,
    );
  if (json === true) return;
  const { tenants, namespaces, chunks: count, copiedBytes } = report;
  process.stdout.write(
    `kiseki: ${counted(tenants, "tenant")}, ${counted(namespaces, "namespace")}, ${counted(count, "chunk")} (${humanBytes(copiedBytes)} copied and verified) imported; next: kiseki serve --cluster ${options.cluster} --node-id ${nodeId} --data-dir ${options.dataDir} --advertise HOST:PORT\n`,
  );
  if (copiedBytes > 0 && oldStore === null)
    process.stdout.write(`kiseki: once the cluster serves them, the original chunks can be deleted: rm -r ${dataDir}/tenants/*/chunks\n`);
}
