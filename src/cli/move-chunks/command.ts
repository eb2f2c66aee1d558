/** Declares `kiseki move-chunks`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withStoreOptions } from "../shared/options/store-options.ts";

export function registerMoveChunks(program: Command): void {
  const command = program
    .command("move-chunks")
    .description(
      "Move the chunks of a node or cluster to another store. It copies while the nodes serve; then stop them, and repeat it with --switch. It deletes no chunk.",
    )
    .requiredOption("--data-dir <dir>", "data directory of the node, on this host")
    .option("--cluster <file>", "cluster file: move the whole cluster's chunks; --data-dir is then that of any node, the same in each run")
    .requiredOption(
      "--to <place>",
      "new store: s3://BUCKET/PREFIX, rados://POOL/NAMESPACE, a cluster's shared directory, or a single node's data directory",
    )
    .option("--switch", "copy the rest, and use the new store from now on; all nodes must be stopped")
    .option("--out <file>", "with --cluster and --switch: new cluster file to create; all nodes must use it from now on")
    .option("--verify", "also read the copies of earlier runs again");
  withStoreOptions(command)
    .option("--json", "print JSON")
    .addHelpText(
      "after",
      "\nExample:\n  kiseki move-chunks --data-dir /srv/kiseki --to s3://BUCKET/PREFIX\n  kiseki move-chunks --data-dir /srv/kiseki --to s3://BUCKET/PREFIX --switch",
    )
    .action(onDemand(async () => (await import("./run.ts")).moveChunksCommand));
}
