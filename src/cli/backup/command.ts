/** Declares `kiseki backup` and `kiseki restore`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { S3_ENDPOINT_HELP, S3_REGION_HELP, s3CredentialsHelp } from "../shared/options/store-options.ts";

export function registerBackup(program: Command): void {
  const backup = program
    .command("backup")
    .description(
      "Back up a running node or cluster. Each backup is a complete point-in-time copy. Backups share their chunks, so only new chunks are copied.",
    )
    .requiredOption("--data-dir <dir>", "data directory of the node, on this host")
    .option(
      "--cluster <file>",
      "cluster file: back up the whole cluster; --data-dir is then that of any node on this host, and the file has the defaults of the S3 options",
    )
    .requiredOption("--to <place>", "backup directory, or s3://BUCKET/PREFIX")
    .option("--keep <n>", "afterwards, delete all but the newest n backups (default: delete none)")
    .option("--retries <n>", "with --cluster: repeat the backup up to n times if a failover ends it (default: 0)")
    .option("--verify", "also read the chunks that earlier backups have stored, and replace corrupt ones")
    .option("--force", "continue even if a tenant of the previous backup now has no namespace, or other keys");
  withS3Options(backup)
    .option("--json", "print JSON")
    .addHelpText(
      "after",
      "\nExamples:\n  kiseki backup --data-dir /srv/kiseki --to /mnt/backup/kiseki --keep 14\n  kiseki backup --cluster cluster.json --data-dir /srv/kiseki --to s3://backups/kiseki",
    )
    .action(onDemand(async () => (await import("./backup.ts")).backupCommand));
  const restore = program
    .command("restore")
    .description("Restore, list or verify backups.")
    .requiredOption("--from <place>", "backup directory, or s3://BUCKET/PREFIX")
    .option("--data-dir <dir>", "data directory to restore into: new, empty, or that of an interrupted restore")
    .option("--chunks <place>", "with --data-dir: restore the chunks into this unused store, s3://BUCKET/PREFIX or rados://POOL/NAMESPACE")
    .option("--chunks-s3-endpoint <url>", "URL of the S3 service of --chunks (default: as --s3-endpoint)")
    .option("--chunks-s3-region <name>", "region of the bucket of --chunks (default: as --s3-region)")
    .option("--chunks-s3-credentials <file>", "AWS credentials file for --chunks (default: as --s3-credentials)")
    .option("--backup <name>", "backup to use (default: the newest)")
    .option("--tenant <name>", "restore or check only this tenant")
    .option("--namespace <name>", "with --tenant and --data-dir: restore only this namespace")
    .option(
      "--revocations-from <path>",
      "keep the revocations and shreds made after the backup, and the CA's key, from the old data directory or its pki directory; also takes a copy of pki/revoked; repeatable",
      collect,
    )
    .option("--revive-shredded <tenant>", "restore this tenant although it was shredded after the backup; repeatable", collect)
    .option(
      "--in-place",
      "restore a lost node from the metadata backup in its object store, without copying chunks; --from is the node's --chunks",
    )
    .option(
      "--ca <path>",
      "a copy of the pki directory, or the cluster file, with the CA's key; --in-place needs it (default: the key in --revocations-from, or else a new CA)",
    )
    .option(
      "--ceph-conf <file>",
      "with --in-place or --chunks: Ceph configuration file that names the keyring (default: /etc/ceph/ceph.conf)",
    )
    .option("--ceph-user <name>", "with --in-place or --chunks: Ceph user, as in client.NAME (default: admin)")
    .option("--list", "list the backups")
    .option("--check", "read and verify a backup without restoring it");
  withS3Options(restore)
    .option("--json", "print JSON")
    .addHelpText(
      "after",
      "\nExample:\n  kiseki restore --from /mnt/backup/kiseki --data-dir /srv/kiseki --ca kiseki-pki\n  kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100",
    )
    .action(onDemand(async () => (await import("./restore.ts")).restoreCommand));
}

function collect(value: string, earlier: readonly string[] = []): string[] {
  return [...earlier, value];
}

function withS3Options(command: Command): Command {
  return command
    .option("--s3-endpoint <url>", S3_ENDPOINT_HELP)
    .option("--s3-region <name>", S3_REGION_HELP)
    .option("--insecure-store", "allow an http:// S3 endpoint on another host")
    .option("--s3-credentials <file>", s3CredentialsHelp());
}
