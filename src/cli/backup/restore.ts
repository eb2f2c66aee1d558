/** Implements `kiseki restore`. */

import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { pushAll } from "#common/arrays.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { handOver, otherOwnerOf } from "#common/process/hand-over.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { DirectoryStore } from "#node/recovery/backup/directory-store.ts";
import { describeShred } from "#node/recovery/backup/keep-shreds.ts";
import { readPoints } from "#node/recovery/backup/point.ts";
import { type AccessReport, restoreBackup } from "#node/recovery/backup/restore.ts";
import type { ObjectStoreAddress } from "#node/recovery/backup/restore-to-store.ts";
import type { BackupStore } from "#node/recovery/backup/store.ts";
import { CORRUPT_CHUNKS } from "#node/recovery/backup/suspect-chunks.ts";
import { accessOf } from "../shared/options/chunks-options.ts";
import { explainingInterruption } from "../shared/output/interruption.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { PlaceOptions, RestoreOptions } from "./options.ts";
import { openPlace } from "./place.ts";
import { restoreInPlace } from "./restore-in-place.ts";
import { readSources } from "./sources.ts";

/** @throws CommandError, and system errors */
export async function restoreCommand(options: RestoreOptions): Promise<void> {
  const { from, dataDir, backup, list, check, json, tenant, namespace } = options;
  if ([dataDir !== undefined, list === true, check === true].filter(Boolean).length !== 1) {
    throw new UsageError("give one of --data-dir DIR, --list or --check");
  }
  if (dataDir === undefined && (options.revocationsFrom ?? options.ca ?? options.reviveShredded) !== undefined)
    throw new UsageError("--revocations-from, --ca and --revive-shredded need --data-dir DIR");
  if (namespace !== undefined && (tenant === undefined || dataDir === undefined))
    throw new UsageError("--namespace needs --tenant NAME and --data-dir DIR");
  if (tenant !== undefined && (list === true || options.inPlace === true))
    throw new UsageError("--list and --in-place cover all tenants; give them without --tenant");
  const chunkStore = chunkStoreOf(options);
  if (options.inPlace === true) return await restoreInPlace(options);
  if (chunkStore === undefined && (options.cephConf ?? options.cephUser) !== undefined)
    throw new UsageError("--ceph-conf and --ceph-user need --in-place or --chunks");
  process.umask(0o077);
  const { store, name: source } = await openPlace("--from", from, options);
  if (list === true) {
    await printPoints(store, json === true);
    return;
  }
  const stop = untilStopped();
  using line = new ProgressLine(check === true ? "checking" : "restore", json === true);
  const target = dataDir === undefined ? null : resolve(dataDir);
  // The next backup, perhaps another user's, must be able to use the marks of corrupt chunks.
  const owner = store instanceof DirectoryStore ? otherOwnerOf(source) : null;
  const job = restoreBackup({
    store,
    dataDir: target,
    chunkStore,
    point: backup ?? null,
    selection: tenant === undefined ? undefined : { tenant, namespace: namespace ?? null },
    ...readSources(options),
    stop,
    onProgress: ({ chunks, chunksDone, bytes }) =>
      line.show(chunksDone, chunks, () => `${humanCount(chunksDone)} of ${counted(chunks, "chunk")} (${humanBytes(bytes)})`),
    onCorruption: (corruption) => void process.stderr.write(`kiseki: ${corruption}\n`),
  });
  const report = await explainingInterruption(job, stop).finally(() => {
    if (existsSync(join(source, CORRUPT_CHUNKS))) for (const name of [CORRUPT_CHUNKS, "tmp"]) handOver(join(source, name), owner, "all");
  });
  line[Symbol.dispose]();
  if (json === true) process.stdout.write(`${JSON.stringify(report)}\n`);
  else {
    const { name, namespaces, chunks } = report;
    const what = `backup ${name}: ${counted(namespaces, "namespace")}, ${counted(chunks, "chunk")}`;
    process.stdout.write(`kiseki: ${what}${target === null ? " read" : ` restored; next: kiseki serve --data-dir ${target}`}\n`);
    if (target !== null && report.revocations !== undefined) printAccess(report.revocations, report.madeAt, target);
  }
  if (report.damages > 0)
    throw new CommandError(ExitStatus.failure, `${source}: the backup has ${counted(report.damages, "corrupt item")}, listed above`);
}

/** The object store of --chunks. @throws CommandError */
function chunkStoreOf(options: RestoreOptions): ObjectStoreAddress | undefined {
  const { chunks, chunksS3Endpoint, chunksS3Region, chunksS3Credentials } = options;
  const isS3 = chunks?.startsWith("s3:") === true;
  if (!isS3 && (chunksS3Endpoint ?? chunksS3Region ?? chunksS3Credentials) !== undefined)
    throw new UsageError("the options --chunks-s3-* need --chunks s3://BUCKET/PREFIX");
  if (chunks === undefined) return undefined;
  if (options.dataDir === undefined || options.inPlace === true)
    throw new UsageError("--chunks needs --data-dir DIR, and does not go with --in-place");
  const defaults: PlaceOptions = isS3 ? options : {};
  const access = accessOf({
    ...options,
    s3Endpoint: chunksS3Endpoint ?? defaults.s3Endpoint,
    s3Region: chunksS3Region ?? defaults.s3Region,
    s3Credentials: chunksS3Credentials ?? defaults.s3Credentials,
  });
  return { chunks: chunks.replace(/\/$/, ""), access };
}

function describeCa({ caFrom, tenantsToRenew }: AccessReport, madeAt: string, dataDir: string): string[] {
  if (caFrom !== undefined) return [`kiseki: the CA was replaced after the backup, so the node has the later one from ${caFrom}`];
  if (tenantsToRenew === undefined)
    return [
      `kiseki: warning: the node has the CA of ${madeAt}; if you have replaced it since then, first run: kiseki certificate replace-ca --ca ${join(dataDir, "pki")}`,
    ];
  return [
    "kiseki: warning: the CA's key was not available, so the node has a new CA; to keep the CA, restore into an empty directory with --ca PATH",
    "kiseki: renew each tenant's credentials file, or a copy of it if the original site still runs:",
    ...tenantsToRenew.map((tenant) => `  kiseki tenant renew ${tenant} --data-dir ${dataDir} --credentials FILE`),
    `kiseki: then create new issuers, grants and dashboard certificates, and keep a copy of ${join(dataDir, "pki")}`,
  ];
}

function printAccess(report: AccessReport, madeAt: string, dataDir: string): void {
  const { merged, accepted, shreddedSince } = report;
  const pki = join(dataDir, "pki");
  const lines: string[] = [];
  if (merged.length > 0) {
    lines.push(`kiseki: still revoked: ${counted(merged.length, "certificate")} revoked after the backup`);
    pushAll(
      lines,
      merged.map(({ tenant, serial }) => `  ${serial}${tenant === null ? "" : `  tenant ${tenant}`}`),
    );
  }
  for (const tenant of shreddedSince) lines.push(`kiseki: ${describeShred(tenant)}`);
  if (accepted.length > 0) {
    pushAll(lines, [
      `kiseki: warning: the node accepts these certificates and any issued after ${madeAt}, even if they were revoked since then:`,
      ...accepted.map(({ tenant, serial, expires }) => `  ${serial}  tenant ${tenant}, expires ${expires.slice(0, 10)}`),
      `kiseki: repeat any such revocation before you start the node: kiseki tenant revoke TENANT --ca ${pki} --serial SERIAL --force`,
    ]);
  }
  pushAll(lines, describeCa(report, madeAt, dataDir));
  for (const line of lines) process.stdout.write(`${line}\n`);
}

async function printPoints(store: BackupStore, json: boolean): Promise<void> {
  for (const [name, { madeAt, version, dataFormat = null, namespaces, chunks, damages: corruptions, tenants }] of (await readPoints(store))
    .points) {
    const found = corruptions === 0 ? "" : `, ${counted(corruptions, "damage")}`;
    process.stdout.write(
      json
        ? `${JSON.stringify({ name, madeAt, version, dataFormat, namespaces, chunks, damages: corruptions, tenants })}\n`
        : `${name}\t${counted(namespaces, "namespace")}, ${counted(chunks, "chunk")}${found}${dataFormat === null ? "" : `, data format ${dataFormat}`}\n`,
    );
  }
}
