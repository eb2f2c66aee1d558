/** Implements `kiseki gc`. */

import { resolve } from "node:path";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { CHUNK_PARTS } from "#common/protocol/limits.ts";
import type { GcReport } from "#common/protocol/messages.ts";
import { NO_CHUNKS, sumReports } from "#node/maintenance/gc-report.ts";
import { gcDataDirectory } from "#node/recovery/gc-offline.ts";
import { withNode } from "../shared/connect/with-node.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";

interface GcOptions extends Partial<NodeOptions> {
  readonly dataDir?: string;
  readonly dryRun?: boolean;
  readonly force?: boolean;
  readonly takeStore?: boolean;
  readonly json?: boolean;
}

/** @throws CommandError, TransportError, NodeError */
export async function gcCommand(options: GcOptions): Promise<void> {
  const { dataDir, dataAddr, dryRun = false, force = false, takeStore = false } = options;
  if (dryRun && takeStore) throw new UsageError("--take-store has no dry run; leave out one of the two");
  if (dataDir !== undefined) {
    const swept = await gcDataDirectory(resolve(dataDir), { dryRun, force, takeStore, tenant: options.tenant ?? null }).catch(failed);
    if (takeStore && options.json !== true)
      process.stdout.write("kiseki: the chunk store is claimed; garbage collection and metadata backups resume\n");
    for (const { tenant, report, objection } of swept) print(tenant, report, { ...options, dryRun: dryRun || objection !== null });
    if (swept.length === 0 && options.json !== true) process.stdout.write("no tenant has data\n");
    const problems = swept.flatMap(({ objection, loss }) => [objection ?? [], loss ?? []].flat());
    if (problems.length > 0) throw new CommandError(ExitStatus.failure, problems.join("; "));
    return;
  }
  if (force || takeStore)
    throw usageError(`${force ? "--force" : "--take-store"} is the operator's decision: give --data-dir DIR on the node's host`);
  if (dataAddr === undefined) throw new UsageError("give --data-dir DIR of a stopped node, or --data-addr HOST:PORT of a running one");
  await withNode({ ...options, dataAddr }, async (client, tenant) => {
    let all = NO_CHUNKS;
    for (let part = 0; part < CHUNK_PARTS; part++) all = sumReports(all, (await client.call("gc", { part, dryRun })).response);
    print(tenant, all, options);
  });
}

function failed(error: unknown): never {
  if (!(error instanceof Error)) throw error;
  throw new CommandError(ExitStatus.failure, messageOf(error), { cause: error });
}

function print(tenant: string, report: GcReport, { json, dryRun }: GcOptions): void {
  if (json === true) {
    process.stdout.write(`${JSON.stringify({ tenant, dryRun: dryRun === true, ...report })}\n`);
    return;
  }
  const amount = (chunks: number, bytes: number): string => `${counted(chunks, "chunk")} (${humanBytes(bytes)})`;
  const { chunks, bytes, freedChunks, freedBytes, keptChunks, keptBytes } = report;
  const spared =
    keptChunks === 0 ? "" : `; ${amount(keptChunks, keptBytes)} unreferenced but kept: clients or the metadata backup may still need them`;
  process.stdout.write(
    `${tenant}: ${dryRun === true ? "would free" : "freed"} ${amount(freedChunks, freedBytes)} of ${amount(chunks, bytes)}${spared}\n`,
  );
}
