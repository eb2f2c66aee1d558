/** Declares `kiseki serve`, and the hidden command of its chunk servers. */
import { type Command, Option } from "commander";
import { enterServingEnvironment, nodeOptions } from "#common/process/lifecycle/own-command.ts";
import { onDemand } from "../shared/on-demand.ts";
import { addFabricFlags } from "../shared/options/fabric-flags.ts";
import { collect } from "../shared/options/long-options.ts";
import { withStoreOptions } from "../shared/options/store-options.ts";
import type { ServeOptions } from "./options.ts";

export function registerServe(program: Command): void {
  const serve = program
    .command("serve")
    .description("Run a storage node. The first start creates the data directory and, without --cluster, a certificate authority.")
    .requiredOption("--data-dir <dir>", "data directory of the node")
    .option("--listen <host:port>", "address to listen on; port 0 picks a free port, which is written to DIR/listen", "0.0.0.0:9100")
    .option("--chunks <place>", "chunk store: s3://BUCKET/PREFIX or rados://POOL/NAMESPACE (default: the data directory)");
  withStoreOptions(serve)
    .option("--cluster <file>", "join a cluster, with the file from kiseki cluster init")
    .option("--node-id <name>", "name of this node in the cluster (default: the host name)")
    .option("--advertise <host:port>", "address that clients and other nodes connect to (default: that of --listen)")
    .option(
      "--chunk-servers <count>",
      "child processes that transfer file content; 0 for none (default: one for every 2 CPUs and 2 GiB, at most 16; none with up to 4 CPUs)",
    )
    .option(
      "--chunk-server-port <port>",
      "first of the chunk servers' consecutive TCP ports (default: 10000 + 40 * (the node's port mod 500), which is 14000 for 9100)",
    )
    .option(
      "--chunk-cache-dir <dir>",
      "directory of the read cache for an object store; repeat it for each disk (default: the data directory)",
      collect,
    )
    .option("--chunk-cache-max <size>", "total size limit of that cache, divided equally among its directories", "10G")
    .option("--gc-grace <time>", "grace period before unreferenced chunks are deleted; 1 s on a disk that is 90 % full", "30s")
    .option(
      "--metadata-backup-interval <time>",
      "interval of encrypted metadata backups to the object store or shared directory; 0 disables them",
      "1h",
    )
    .option(
      "--scrub-rate <size>",
      "bytes per second for the weekly integrity scrub, which reads all data and logs corruption; 0 disables it (default: 10M, without the chunks of an object store)",
    )
    .option(
      "--transports <list>",
      "transports for chunks in addition to TLS, comma-separated: auto, tcp, tcp-direct, cxi, verbs or libfabric:PROVIDER",
      "auto",
    )
    .option("--tcp-direct-port <port>", "TCP port of the transport tcp-direct (default: any free port)")
    .option("--fabric-interface <address>", "local IP address on the fabric, or a device such as mlx5_0 (default: the address of --listen)")
    .option("--http <[host:]port>", "serve the dashboard, and /metrics for Prometheus; the default host is 127.0.0.1")
    .option(
      "--http-token-file <file>",
      "file whose first line is the dashboard's access token; a dashboard that other hosts can reach needs a token or a certificate",
    )
    .option(
      "--http-certificate <file>",
      "serve the dashboard over HTTPS with this file from kiseki certificate page; visitors need an operator certificate or the token",
    )
    .addOption(
      new Option("--log-level <level>", "minimum level to log").choices(["trace", "debug", "info", "warn", "error"]).default("info"),
    )
    .option("--log-file <file>", "file to append the log to; SIGHUP and SIGUSR1 reopen it (default: standard error)")
    .option("--restored", "the data directory was restored from a backup, so existing mounts must remount; give this for one start only")
    .option(
      "--rewrite-metadata",
      "before serving, rewrite the databases from before release 0.6.0, so that their files and backups can shrink",
    )
    .option(
      "--verify",
      "verify every record and chunk instead of serving, and exit with 1 on corruption; with --cluster, verify all running nodes",
    )
    .addOption(
      new Option("--repair", "repair the databases of a stopped node instead of serving, list what is lost, and accept the rest").conflicts(
        ["verify", "restored", "rewriteMetadata"],
      ),
    )
    .action(async (options: ServeOptions) => {
      enterServingEnvironment(nodeOptions(options.chunkCacheDir?.length || 1));
      const { serve } = await import("./run.ts");
      await serve(options);
    });
  addFabricFlags(serve);

  program
    .command("chunk-server", { hidden: true })
    .argument("<index>")
    .action(onDemand(async () => (await import("#node/serving/child-servers/child-process.ts")).runServer));
}
