/** Implements `kiseki certificate replace-ca`. */
import { realpathSync } from "node:fs";
import { resolve } from "node:path";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { type ReplacedCa, replaceClusterCa, replaceNodeCa } from "#node/recovery/replace-ca.ts";
import { fileOf, withEtcdErrors } from "../shared/connect/cluster-file.ts";
import { dataDirectoryOf } from "../shared/connect/own-node.ts";
import { chunksOf } from "../shared/options/chunks-options.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { ReplaceCaOptions } from "./options.ts";

/** @throws CommandError, NodeError; Error, one line; the system's errors */
export async function replaceCaCommand(options: ReplaceCaOptions): Promise<void> {
  process.umask(0o077);
  const { cluster, metadataBackup } = await replace(options);
  if (metadataBackup === "left")
    process.stderr.write(
      "kiseki: warning: the metadata backup stays under the former CA, because this installation does not hold its chunk store; repeat the command after kiseki gc --take-store\n",
    );
  const lines = [
    `cluster ${cluster} has a new CA${metadataBackup === "encrypted" ? ", which now encrypts its metadata backup" : ""}`,
    options.cluster === undefined
      ? "next: start the node, and replace your copies of its pki directory"
      : `next: copy ${options.cluster} to every node, and start the nodes`,
    "then run kiseki tenant renew for each tenant, and create new issuers, grants and dashboard certificates",
    "earlier full backups have the former CA, so take a new one",
  ];
  process.stdout.write(lines.map((line) => `kiseki: ${line}\n`).join(""));
}

async function replace(options: ReplaceCaOptions): Promise<ReplacedCa> {
  const { ca, cluster } = options;
  if (cluster !== undefined && ca === undefined) {
    const file = fileOf({ cluster });
    return await withEtcdErrors(file, () => replaceClusterCa(realpathSync(cluster), file, chunksOf(options, file.access)));
  }
  if (ca === undefined || cluster !== undefined)
    throw new UsageError("give --data-dir DIR or --ca DIR for a single node, or else --cluster FILE");
  const directory = dataDirectoryOf(resolve(ca));
  if (directory === null)
    throw new CommandError(ExitStatus.failure, `${ca} is in no node's data directory; give the node's own pki directory`);
  return await replaceNodeCa(directory, (stored) => chunksOf(options, stored));
}
