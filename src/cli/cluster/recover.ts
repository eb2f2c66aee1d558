/** Implements `kiseki cluster recover`: rebuilds the cluster's metadata in etcd. */
import { accessSync, constants, existsSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { recoverCluster } from "#node/recovery/rebuild-etcd.ts";
import { describeBackups, requireWholeBackups } from "../backup/restore-in-place.ts";
import { fileOf, withEtcdErrors } from "../shared/connect/cluster-file.ts";
import { chunksOf } from "../shared/options/chunks-options.ts";
import { explainingInterruption } from "../shared/output/interruption.ts";
import { nameOfOut, reportOut, STANDARD_OUTPUT, writeOut } from "../shared/output/out-file.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanCount } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";
import { requireOneEtcd } from "./check-etcd.ts";
import { checkNodeId } from "./import.ts";
import type { ClusterRecoverOptions } from "./options.ts";

/** @throws CommandError, NodeError, and system errors */
export async function clusterRecover(options: ClusterRecoverOptions): Promise<void> {
  const { nodeId, out, from = [], fromStore = false, force = false } = options;
  checkNodeId(nodeId);
  if (from.length > 0 === fromStore) throw new UsageError("give --from DIR for each node disk that is left, or --from-store if none is");
  if (out !== STANDARD_OUTPUT && existsSync(out))
    throw new CommandError(ExitStatus.failure, `${out}: already exists, and a cluster file is never overwritten; give another --out`);
  if (out !== STANDARD_OUTPUT) accessSync(dirname(resolve(out)), constants.W_OK);
  const before = fileOf(options);
  await requireOneEtcd(before);
  process.umask(0o077);
  const stop = untilStopped();
  using line = new ProgressLine("recover", options.json === true);
  const job = recoverCluster({
    file: before,
    node: nodeId,
    dataDir: resolve(options.dataDir),
    chunks: chunksOf(options, before.access),
    from: from.map((path) => resolve(path)),
    force,
    stop,
    onProgress: (done, total) => line.show(done, total, () => `${humanCount(done)} of ${counted(total, "chunk")}`),
    onCorruption: (corruption) => void process.stderr.write(`kiseki: ${corruption}\n`),
  });
  const { file, ...report } = await explainingInterruption(
    withEtcdErrors(before, () => job),
    stop,
  );
  line[Symbol.dispose]();
  await writeOut(out, `${JSON.stringify(file, null, 2)}\n`);
  const { tenants, namespaces, chunks, missingChunks, missingNamespaces, backups } = report;
  const name = nameOfOut(out, "FILE");
  const lines = [
    `recovered ${counted(tenants, "tenant")}, ${counted(namespaces, "namespace")}, ${counted(chunks, "chunk")}`,
    ...describeBackups(backups),
    ...missingNamespaces.map((path) => `warning: namespace ${path} was on no disk, and is empty`),
    ...(missingChunks === 0 ? [] : [`warning: the store lacks ${counted(missingChunks, "chunk")}; kiseki fsck --data names the files`]),
    `next: kiseki serve --cluster ${name} --node-id ${nodeId} --data-dir ${options.dataDir} --advertise HOST:PORT`,
    `then start the other nodes with ${name} and empty directories, check the data, and run: kiseki gc --data-dir ${options.dataDir} --take-store`,
  ];
  reportOut(out, options.json === true ? `${JSON.stringify(report)}\n` : lines.map((text) => `kiseki: ${text}\n`).join(""));
  requireWholeBackups(backups);
}
