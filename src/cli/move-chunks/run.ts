/** Implements `kiseki move-chunks`. */
import { accessSync, constants, statSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { CHUNKS_EXPECTED, formatChunksPlace, parseChunksPlace } from "#common/config/chunks-place.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { otherOwnerOf } from "#common/process/hand-over.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { canonicalPath } from "#node/chunks/nesting/place.ts";
import type { MovedCluster } from "#node/recovery/move/cluster-site.ts";
import { type MoveReport, moveChunks } from "#node/recovery/move/move-chunks.ts";
import type { StoreAddress } from "#node/recovery/move/raw-store.ts";
import { fileOf, withEtcdErrors } from "../shared/connect/cluster-file.ts";
import { accessOf, type ChunksOptions } from "../shared/options/chunks-options.ts";
import { explainingInterruption } from "../shared/output/interruption.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";

interface MoveChunksOptions extends Omit<ChunksOptions, "chunks"> {
  readonly dataDir: string;
  readonly cluster?: string;
  readonly to: string;
  readonly switch?: boolean;
  readonly out?: string;
  readonly verify?: boolean;
  readonly json?: boolean;
}

function clusterOf({ cluster, out, switch: isSwitch }: MoveChunksOptions): MovedCluster | null {
  const needsOut = cluster !== undefined && isSwitch === true;
  if (needsOut && out === undefined) throw new UsageError("--switch writes a new cluster file; give --out FILE");
  if (!needsOut && out !== undefined) throw new UsageError("--out needs --cluster FILE and --switch");
  if (cluster === undefined) return null;
  if (out !== undefined) accessSync(dirname(resolve(out)), constants.W_OK);
  return { file: fileOf({ cluster }), out: out === undefined ? null : { path: resolve(out), owner: otherOwnerOf(cluster) } };
}

/** Whether `path` is `directory` or lies below it. Compares inodes, so a bind mount of `directory` counts too. */
function isInside(path: string, directory: string): boolean {
  const outer = statSync(directory, { bigint: true, throwIfNoEntry: false });
  if (outer === undefined) return false;
  for (let at = canonicalPath(path); ; at = dirname(at)) {
    const stats = statSync(at, { bigint: true, throwIfNoEntry: false });
    if (stats?.dev === outer.dev && stats.ino === outer.ino) return true;
    if (at === dirname(at)) return false;
  }
}

function targetOf(options: MoveChunksOptions, dataDir: string, cluster: MovedCluster | null): StoreAddress {
  const place = parseChunksPlace(options.to);
  if (place === null && /^([a-z][a-z\d+.-]*:|$)/i.test(options.to)) throw usageError(`--to: expected ${CHUNKS_EXPECTED}, or a directory`);
  const access = accessOf({ ...options, chunks: place === null ? undefined : options.to }, "--to");
  if (place !== null) return { chunks: formatChunksPlace(place), access };
  const path = resolve(options.to);
  if (cluster === null) {
    if (isInside(path, dataDir) && isInside(dataDir, path)) return { chunks: null, access };
    throw usageError(`--to ${path}: without --cluster, give an object store, or the node's own data directory ${dataDir}`);
  }
  const used = [dataDir, cluster.file.chunks].find((other) => other.startsWith("/") && (isInside(path, other) || isInside(other, path)));
  if (used !== undefined) throw usageError(`--to ${path}: overlaps ${used}, which is in use; give a separate directory`);
  return { chunks: path, access };
}

function nextSteps({ from, to, switched, leftoverChunks }: MoveReport, { cluster, out }: MoveChunksOptions, dataDir: string): string[] {
  if (!switched)
    return [
      `next: stop ${cluster === undefined ? "the node" : "all nodes"}, and repeat this command with --switch${cluster === undefined ? "" : " --out FILE"}`,
    ];
  const start = out === undefined ? "start the node" : `copy ${out} to all nodes, and start them with it and`;
  const leftovers = `${to} has ${counted(leftoverChunks, "chunk")} of deleted files; if status reports a stopped sweep, run: kiseki gc --data-dir DIR --force`;
  return [
    `switched; next: ${start} without the old store's options`,
    `once the data is checked, you can delete the old chunks in ${from === dataDir ? `${dataDir}/tenants/*/chunks` : from === to ? "the old store" : from}`,
    ...(leftoverChunks === 0 ? [] : [leftovers]),
  ];
}

/** @throws CommandError, NodeError, and system errors */
export async function moveChunksCommand(options: MoveChunksOptions): Promise<void> {
  const dataDir = resolve(options.dataDir);
  const cluster = clusterOf(options);
  const to = targetOf(options, dataDir, cluster);
  process.umask(0o077);
  const stop = untilStopped();
  using line = new ProgressLine("move", options.json === true);
  const job = moveChunks({
    dataDir,
    cluster,
    to,
    isSwitch: options.switch === true,
    verify: options.verify === true,
    stop,
    onProgress: ({ chunks, chunksDone, newBytes }) =>
      line.show(chunksDone, chunks, () => `${humanCount(chunksDone)} of ${counted(chunks, "chunk")}, ${humanBytes(newBytes)} copied`),
    onCorruption: (corruption) => void process.stderr.write(`kiseki: ${corruption}\n`),
  }).catch((error: unknown) => {
    if (codeOf(error) !== "SQLITE_FULL") throw error;
    const remedy = "free some space there and in $TMPDIR, and run the same command again to resume";
    throw new CommandError(ExitStatus.failure, `${dataDir}: no space to record the move's progress; ${remedy}`, { cause: error });
  });
  const report = await explainingInterruption(cluster === null ? job : withEtcdErrors(cluster.file, () => job), stop);
  line[Symbol.dispose]();
  if (options.json === true) process.stdout.write(`${JSON.stringify(report)}\n`);
  if (report.damages > 0)
    throw new CommandError(
      ExitStatus.failure,
      `${report.from}: has ${counted(report.damages, "corrupt item")}, listed above, and stays in use; replace or delete the files that kiseki fsck --data names, run kiseki gc, and copy again`,
    );
  if (options.json === true) return;
  const lines = [
    `${counted(report.chunks, "chunk")} verified in ${report.to}, of these ${humanCount(report.newChunks)} new (${humanBytes(report.newBytes)})`,
    ...report.placedTenants.map((tenant) => `tenant ${tenant} stays in its own store`),
    ...nextSteps(report, options, dataDir),
  ];
  process.stdout.write(lines.map((text) => `kiseki: ${text}\n`).join(""));
}
