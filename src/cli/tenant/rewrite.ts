/** The re-encryption step of `kiseki tenant rotate --rewrite`, which runs once the new key exists. */
import { type RewriteProgress, type RewriteResult, rewriteTenant } from "#client/admin/rekey.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { parseSize } from "#common/config/syntax/units.ts";
import { createLogger } from "#common/log.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import type { TenantRotateOptions } from "./options.ts";

/** The number of skipped inodes to list; --json lists all. */
const NAMED_MAX = 20;
/** The lowest rate is about one chunk per minute. */
const RATE_MIN_BYTES = 64 * 1024;

/** Returns bytes per second. @throws CommandError */
export function parseRate(text: string): number {
  const rate = parseSize(text);
  if (rate !== null && rate >= RATE_MIN_BYTES) return rate;
  throw usageError(`--rate ${text}: expected bytes per second, 64K or more, such as 20M`);
}

/** `isNewKey` says that this command started the newest epoch. @throws CommandError, TransportError, NodeError, IntegrityError */
export async function rewrite(
  credentials: Credentials,
  options: TenantRotateOptions,
  { isNewKey, intervalMs }: { isNewKey: boolean; intervalMs: number },
): Promise<void> {
  const { tenant } = credentials;
  const stop = untilStopped();
  using line = new ProgressLine(`tenant ${tenant}`, options.json === true);
  const result = await rewriteTenant({
    dataAddresses: parseAddresses(options.dataAddr) ?? [],
    credentials,
    log: createLogger("error"),
    bytesPerSecond: parseRate(options.rate),
    keyLoadedAtMs: performance.now() + intervalMs,
    stop,
    onProgress: (progress) => line.show(progress.inodes, progress.isWaiting ? null : progress.inodesTotal, () => progressText(progress)),
  });
  line[Symbol.dispose]();
  if (options.json === true) process.stdout.write(`${JSON.stringify({ tenant, isNewKey, isInterrupted: stop.aborted, ...result })}\n`);
  else tell(tenant, result, isNewKey, stop.aborted);
  // The reason is already printed.
  if (!result.isComplete) throw new CommandError(ExitStatus.failure, "");
}

function tell(
  tenant: string,
  { epoch, records, chunks, bytes, skipped, overQuota, snapshots, deletedNamespaces, isComplete }: RewriteResult,
  isNewKey: boolean,
  isStopped: boolean,
): void {
  const moved = `${humanCount(records)} records and ${humanCount(chunks)} chunks (${humanBytes(bytes)}) moved to ${isNewKey ? "the new data key" : "the newest data key"}, epoch ${epoch}`;
  const omitted = [
    ...(overQuota.length > 0 ? [counted(overQuota.length, "namespace")] : []),
    ...(skipped.length > 0 ? [counted(skipped.length, "inode")] : []),
  ];
  const remaining = [
    "name hashes",
    ...(snapshots.length > 0 ? [counted(snapshots.length, "snapshot")] : []),
    ...(deletedNamespaces.length > 0 ? [counted(deletedNamespaces.length, "deleted namespace")] : []),
  ];
  const left = isComplete
    ? `only ${remaining.join(" and ")} still use earlier keys`
    : isStopped
      ? "interrupted; run the same command again to resume"
      : omitted.length === 0
        ? "mounts kept writing with an earlier key; run the same command again to resume"
        : `${omitted.join(" and ")} skipped`;
  process.stdout.write(`kiseki: tenant ${tenant}: ${moved}; ${left}\n`);
  if (isComplete && !isNewKey && records === 0)
    process.stdout.write(
      `kiseki: no key was created; to retire epoch ${epoch}, first run kiseki tenant rotate ${tenant} without --rewrite\n`,
    );
  for (const namespace of overQuota) {
    const remedy = "raise the limit, or delete snapshots or files, and run the same command again";
    process.stderr.write(
      `kiseki: namespace ${namespace} was skipped: the re-encrypted data exceeds its quota, the tenant's or the free space; ${remedy}\n`,
    );
  }
  for (const { namespace, inode, reason } of skipped.slice(0, NAMED_MAX)) {
    const why = reason === "damaged" ? "it is corrupt and was left unchanged" : "it kept changing; run the same command again";
    process.stderr.write(`kiseki: inode ${inode} of namespace ${namespace} was skipped: ${why}\n`);
  }
  if (skipped.length > NAMED_MAX)
    process.stderr.write(`kiseki: and ${humanCount(skipped.length - NAMED_MAX)} more: --json names them all\n`);
}

function progressText({ pass, inodes, inodesTotal, records, chunks, bytes, isWaiting }: RewriteProgress): string {
  const at = isWaiting
    ? "waiting for running mounts to switch to the new key"
    : `pass ${pass}: ${humanCount(inodes)} of ${humanCount(inodesTotal)} inodes`;
  return `${at}, ${humanCount(records)} records, ${humanCount(chunks)} chunks (${humanBytes(bytes)}) moved`;
}
