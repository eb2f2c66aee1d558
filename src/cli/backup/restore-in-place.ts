/** Implements `kiseki restore --in-place`: rebuilds a single node's data directory from the metadata backup in its object store. */

import { resolve } from "node:path";
import { installCa } from "#common/pki/change-ca.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { writePlace } from "#node/chunks/place-file.ts";
import { StoreClaim } from "#node/chunks/store-claim.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { DirectoryTimeline } from "#node/datadir/directory-timeline.ts";
import { chooseCa } from "#node/recovery/backup/choose-ca.ts";
import { describeShred, keepShreds, requireRevivable } from "#node/recovery/backup/keep-shreds.ts";
import { buildDirectory, type RestoredMetadata, restoreMetadata } from "#node/recovery/backup/restore-metadata.ts";
import { mergeRevocations } from "#node/recovery/backup/revocations.ts";
import { requireOneCluster } from "#node/recovery/backup/site-state.ts";
import { openRecords } from "#node/recovery/cluster-store.ts";
import { accessOf } from "../shared/options/chunks-options.ts";
import { explainingInterruption } from "../shared/output/interruption.ts";
import { counted } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { RestoreOptions } from "./options.ts";
import { readSources } from "./sources.ts";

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

/** Call it last: the result is usable, but a script or a drill must not take it for complete. @throws CommandError */
export function requireWholeBackups(tenants: RestoredMetadata["tenants"]): void {
  const lacking = tenants.filter(({ madeAt, missing }) => madeAt === null || missing.length > 0).map(({ tenant }) => tenant);
  if (lacking.length === 0) return;
  const remedy = "the rest is recovered, so continue with it, or restore a full backup";
  throw new CommandError(ExitStatus.failure, `the metadata backup lacks data of tenant ${lacking.join(", ")}; ${remedy}`);
}

/** @throws CommandError, NodeError, and system errors */
export async function restoreInPlace(options: RestoreOptions): Promise<void> {
  const { from, dataDir } = options;
  if (dataDir === undefined || options.backup !== undefined) throw new UsageError("--in-place needs --data-dir DIR, and takes no --backup");
  const { ca: authority, states, revocations, revived } = readSources(options);
  if (authority === undefined)
    throw new UsageError("--in-place: only the lost node's CA key decrypts its backup; give your copy of its pki directory with --ca DIR");
  if (!/^(s3|rados):\/\//.test(from))
    throw usageError("--from: with --in-place, expected the node's --chunks, s3://BUCKET/PREFIX or rados://POOL/NAMESPACE");
  const access = accessOf({ ...options, chunks: from });
  requireOneCluster(authority.cluster, states);
  const { ca, isNew } = await chooseCa(authority, states, null);
  if (isNew) throw new Error(`${authority.name}: lacks the key of the site's latest CA; give another copy of the pki directory with --ca`);
  const directory = new DataDirectory(resolve(dataDir));
  process.umask(0o077);
  const stop = untilStopped();
  await using store = await openRecords(from, access);
  const job = buildDirectory(directory, async () => {
    const restored = await restoreMetadata(store.records, authority, directory, stop);
    installCa(directory.pki, ca);
    requireRevivable(
      revived,
      restored.tenants.map(({ tenant }) => tenant),
    );
    const shreddedSince = keepShreds(
      directory,
      [authority, ...states].flatMap(({ shredded }) => shredded),
      revived,
    );
    await mergeRevocations(directory, revocations);
    await writePlace(directory.chunksPlace, { ...access, chunks: from, cluster: authority.cluster });
    await new StoreClaim(store.records, new DirectoryTimeline(directory)).joinTerm();
    return { tenants: restored.tenants.filter(({ tenant }) => !shreddedSince.includes(tenant)), shreddedSince };
  });
  const report = await explainingInterruption(job, stop);
  const lines = [
    ...describeBackups(report.tenants),
    ...report.shreddedSince.map(describeShred),
    `next: kiseki serve --data-dir ${directory.path}; check the data; then: kiseki gc --data-dir ${directory.path} --take-store`,
  ];
  process.stdout.write(options.json === true ? `${JSON.stringify(report)}\n` : lines.map((line) => `kiseki: ${line}\n`).join(""));
  requireWholeBackups(report.tenants);
}
