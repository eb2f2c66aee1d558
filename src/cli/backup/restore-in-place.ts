/** Implements `kiseki restore --in-place`: rebuilds a single node's data directory from the metadata backup in its object store. */

import { resolve } from "node:path";
import { readCluster } from "#common/pki/cluster.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { writePlace } from "#node/chunks/place-file.ts";
import { StoreClaim } from "#node/chunks/store-claim.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { DirectoryTimeline } from "#node/datadir/directory-timeline.ts";
import { buildDirectory, type RestoredMetadata, restoreMetadata } from "#node/recovery/backup/restore-metadata.ts";
import { mergeRevocations, readRevocationSource } from "#node/recovery/backup/revocations.ts";
import { openRecords } from "#node/recovery/cluster-store.ts";
import { accessOf } from "../shared/options/chunks-options.ts";
import { explainingInterruption } from "../shared/output/interruption.ts";
import { counted } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { RestoreOptions } from "./options.ts";

export function describeBackups(tenants: RestoredMetadata["tenants"]): string[] {
  return tenants.flatMap(({ tenant, madeAt, namespaces, missing }) => [
    madeAt === null
      ? `warning: tenant ${tenant} has no metadata backup`
      : `tenant ${tenant}: ${counted(namespaces, "namespace")} as of ${madeAt}`,
    ...missing.map(
      (name) => `warning: tenant ${tenant}: namespace ${name} was corrupt, and is not in the metadata backup; use a full backup`,
    ),
  ]);
}

/** @throws CommandError, NodeError, and system errors */
export async function restoreInPlace(options: RestoreOptions): Promise<void> {
  const { from, dataDir, ca, revocationsFrom = [] } = options;
  if (dataDir === undefined || options.backup !== undefined) throw new UsageError("--in-place needs --data-dir DIR, and takes no --backup");
  if (ca === undefined)
    throw new UsageError("--in-place: only the lost node's CA key decrypts its backup; give your copy of its pki directory with --ca DIR");
  if (!/^(s3|rados):\/\//.test(from))
    throw new CommandError(
      ExitStatus.usage,
      "--from: with --in-place, expected the node's --chunks, s3://BUCKET/PREFIX or rados://POOL/NAMESPACE",
    );
  const access = accessOf({ ...options, chunks: from });
  const authority = readCluster(resolve(ca));
  const revocations = [ca, ...revocationsFrom].map((path) => readRevocationSource(resolve(path)));
  const directory = new DataDirectory(resolve(dataDir));
  process.umask(0o077);
  const stop = untilStopped();
  await using store = await openRecords(from, access);
  const job = buildDirectory(directory, async () => {
    const restored = await restoreMetadata(store.records, authority, directory, stop);
    await mergeRevocations(directory, revocations);
    await writePlace(directory.chunksPlace, { ...access, chunks: from, cluster: authority.cluster });
    await new StoreClaim(store.records, new DirectoryTimeline(directory)).joinTerm();
    return restored;
  });
  const report = await explainingInterruption(job, stop);
  const lines = [
    ...describeBackups(report.tenants),
    `next: kiseki serve --data-dir ${directory.path}; check the data; then: kiseki gc --data-dir ${directory.path} --take-store`,
  ];
  process.stdout.write(options.json === true ? `${JSON.stringify(report)}\n` : lines.map((line) => `kiseki: ${line}\n`).join(""));
}
