/** Declares `kiseki cluster`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withCaOptions } from "../shared/options/ca-options.ts";
import { withStoreOptions } from "../shared/options/store-options.ts";

export function registerCluster(program: Command): void {
  const cluster = program.command("cluster").description("Create and manage a cluster of storage nodes.");
  const init = cluster
    .command("init")
    .description("Create the cluster file for a new cluster. Each node needs it for kiseki serve --cluster.")
    .requiredOption("--etcd <urls>", "etcd endpoints, comma-separated: http://HOST:PORT or https://HOST:PORT")
    .option("--etcd-ca <file>", "CA certificate that verifies etcd")
    .option("--etcd-cert <file>", "client certificate for etcd")
    .option("--etcd-key <file>", "private key of --etcd-cert")
    .option("--etcd-user <name>", "etcd user (default: the common name of --etcd-cert)")
    .option("--etcd-password-file <file>", "file whose first line is the password of --etcd-user")
    .option("--insecure-etcd", "allow endpoints on other hosts that use http://, or do not authenticate clients")
    .requiredOption("--chunks <place>", "chunk store: rados://POOL/NAMESPACE, s3://BUCKET/PREFIX, or a directory that all nodes share");
  withCaOptions(
    withStoreOptions(init, { isForAllNodes: true }),
    "pki directory of a single node to be imported, whose certificates then stay valid (default: create a new CA)",
  )
    .option("--replicas <n>", "number of replicas of each tenant's metadata", "3")
    .option("--lease <time>", "start failover when a node has been unresponsive for this long, in whole seconds", "2s")
    .requiredOption("--out <file>", "cluster file to create (mode 0600), or - for standard output; it contains the cluster's private keys")
    .action(onDemand(async () => (await import("./init.ts")).clusterInit));
  const withFile = (command: Command): Command => command.requiredOption("--cluster <file>", "cluster file");
  withFile(cluster.command("status"))
    .description("Show the nodes, the tenants' owners and homes, and etcd. Exits with 1 if the cluster has a problem.")
    .option("--json", "print JSON")
    .action(onDemand(async () => (await import("./manage.ts")).clusterStatus));
  const importing = withFile(cluster.command("import"))
    .description("Import a stopped single node into a cluster. Its data directory becomes that of a cluster node.")
    .requiredOption("--data-dir <dir>", "data directory of the single node")
    .requiredOption("--node-id <name>", "name of the node in the cluster");
  withStoreOptions(importing)
    .option(
      "--restored",
      "the directory is a restored backup, and the cluster uses the original's chunk store; no chunk is deleted until gc --take-store",
    )
    .option("--json", "print JSON")
    .addHelpText(
      "after",
      `
Example:
  kiseki cluster init --data-dir /srv/kiseki --etcd https://e1:2379 --chunks s3://BUCKET/PREFIX --out cluster.json
  kiseki cluster import --cluster cluster.json --node-id a --data-dir /srv/kiseki
  kiseki serve --cluster cluster.json --node-id a --data-dir /srv/kiseki --advertise n1:9100`,
    )
    .action(onDemand(async () => (await import("./import.ts")).clusterImport));
  const recovering = withFile(cluster.command("recover"))
    .description(
      "Rebuild the cluster's metadata in etcd. Use it after etcd was lost or restored, or all node disks were lost. Stop all nodes first.",
    )
    .option(
      "--from <dir>",
      "data directory of a stopped node, which is not modified; repeatable",
      (path: string, earlier: readonly string[] = []) => [...earlier, path],
    )
    .option("--from-store", "use the metadata backup in the chunk store, if no node disk is left")
    .requiredOption("--data-dir <dir>", "new or empty data directory for the first node")
    .requiredOption("--node-id <name>", "name of the first node")
    .requiredOption("--out <file>", "new cluster file to create, or - for standard output; all nodes must use it from now on")
    .option("--force", "continue even if namespaces are missing, the disks are outdated, or etcd has lost nothing");
  withStoreOptions(recovering)
    .option("--json", "print JSON")
    .addHelpText(
      "after",
      "\nExample:\n  kiseki cluster recover --cluster cluster.json --from /srv/kiseki.old --data-dir /srv/kiseki --node-id a --out recovered.json",
    )
    .action(onDemand(async () => (await import("./recover.ts")).clusterRecover));
  withFile(cluster.command("move"))
    .description("Change a tenant's home, and wait until that node serves it. The move is undone if none of its mounts follows.")
    .argument("[tenant]")
    .argument("[node]")
    .option("--spread", "even out the homes of all tenants, as after adding nodes")
    .option("--dry-run", "show the plan and change nothing")
    .addHelpText(
      "after",
      "\nExamples:\n  kiseki cluster move acme b --cluster cluster.json\n  kiseki cluster move --spread --dry-run --cluster cluster.json",
    )
    .action(onDemand(async () => (await import("./move.ts")).clusterMove));
  withFile(cluster.command("drain"))
    .description("Move a node's tenants to other nodes. The node can then be stopped.")
    .argument("<node>")
    .action(onDemand(async () => (await import("./manage.ts")).clusterDrain));
  withFile(cluster.command("upgrade"))
    .description("Enable the newest cluster format. Every node must support it. Older nodes can no longer join afterwards.")
    .option("--dry-run", "check the nodes and change nothing")
    .addHelpText("after", "\nExample:\n  kiseki cluster upgrade --cluster cluster.json")
    .action(onDemand(async () => (await import("./upgrade.ts")).clusterUpgrade));
  withFile(cluster.command("remove"))
    .description("Remove a stopped node from the cluster. Running nodes must have copies of its tenants.")
    .argument("<node>")
    .option("--force", "remove it even if it may have the last copy of a tenant")
    .action(onDemand(async () => (await import("./manage.ts")).clusterRemove));
}
