/** Implements `kiseki migrate`. */
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { type MigrationProgress, migrateTenant } from "#client/migrate/migrate-tenant.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { withNodeAndKek } from "../shared/connect/with-node.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";

/** The progress bar assumes that converting an inode or a name takes about as long as re-encrypting this many bytes. */
const RECORD_COST_BYTES = 16 * 1024;

interface MigrateOptions extends NodeOptions {
  readonly acceptCorrupt?: boolean;
  readonly json?: boolean;
}

/** @throws CommandError, CredentialsError, TransportError, NodeError */
export async function migrateCommand(options: MigrateOptions): Promise<void> {
  await withNodeAndKek(options, async (node, { tenant, kek }) => {
    const stop = untilStopped();
    const corrupt = new Set<string>();
    using line = new ProgressLine(`migrating ${tenant}`, options.json === true);
    const result = await migrateTenant({
      node,
      kek,
      stop,
      onProgress: (progress, isPaused) => show(line, progress, isPaused),
      onCorrupt: (namespace, inode, what) => {
        const finding = `namespace ${namespace}, inode ${inode}: ${what}`;
        if (options.acceptCorrupt !== true) {
          const remedy = "restore it from a copy of the data directory and run this command again, or add --accept-corrupt";
          throw new CommandError(ExitStatus.failure, `${finding}; ${remedy}`);
        }
        if (!corrupt.has(finding)) process.stderr.write(`kiseki: ${finding}\n`);
        corrupt.add(finding);
      },
    }).catch((error: unknown) => {
      if (stop.aborted) throw new CommandError(ExitStatus.failure, "interrupted; run the same command again to resume");
      if (error instanceof IntegrityError) throw new CommandError(ExitStatus.notAuthorized, `tenant ${tenant}: ${error.message}`);
      throw error;
    });
    if (result !== null) line.show(1, 1, () => progressText(result));
    line[Symbol.dispose]();
    process.stdout.write(`${options.json === true ? asJson(tenant, result, corrupt.size) : summary(tenant, result, corrupt.size)}\n`);
  });
}

function show(line: ProgressLine, progress: Readonly<MigrationProgress>, isPaused: boolean): void {
  const { inodes, inodesTotal, names, bytesPassed, bytesTotal } = progress;
  // Shared chunks and hard links are passed more than once.
  const done = Math.min(bytesPassed, bytesTotal) + (inodes + Math.min(names, inodesTotal)) * RECORD_COST_BYTES;
  const total = bytesTotal + 2 * inodesTotal * RECORD_COST_BYTES;
  line.show(done, total, () => (isPaused ? "waiting for the storage node's backup to end" : progressText(progress)));
}

function progressText({ inodes, inodesTotal, names, bytes }: Readonly<MigrationProgress>): string {
  const total = Math.max(inodes, inodesTotal);
  return `${humanCount(inodes)} of ${counted(total, "inode")}, ${humanBytes(bytes)} re-encrypted, ${counted(names, "name")}`;
}

function asJson(tenant: string, result: MigrationProgress | null, corrupt: number): string {
  const { namespaces = 0, inodes = 0, chunks = 0, bytes = 0 } = result ?? {};
  return JSON.stringify({ tenant, migrated: result !== null, namespaces, inodes, chunks, bytes, corrupt });
}

function summary(tenant: string, result: MigrationProgress | null, corrupt: number): string {
  if (result === null) return `kiseki: tenant ${tenant} has the current data format; nothing to migrate`;
  const { namespaces, inodes, chunks, bytes } = result;
  const counts = `${counted(namespaces, "namespace")}, ${counted(inodes, "inode")}, ${counted(chunks, "chunk")} (${humanBytes(bytes)}) re-encrypted`;
  const rest = corrupt === 0 ? "" : `; ${counted(corrupt, "corrupt item")}: mount it and run kiseki fsck --data for the paths`;
  return `kiseki: tenant ${tenant} migrated: ${counts}${rest}`;
}
