/** Declares the connection options of an object store. chunks-options.ts validates them. */
import type { Command } from "commander";

export const S3_ENDPOINT_HELP = "URL of the S3 service (default: AWS_ENDPOINT_URL, otherwise Amazon S3)";
export const S3_REGION_HELP = "region of the bucket (default: AWS_REGION, otherwise the region that the store reports)";

export function s3CredentialsHelp(where = ""): string {
  return `AWS credentials file, mode 0600${where} (default: AWS_ACCESS_KEY_ID and related variables, ~/.aws/credentials, or the machine's role)`;
}

/** Adds the store's options. `isForAllNodes`: the paths are recorded, and each node of a cluster opens them. */
export function withStoreOptions(command: Command, { isForAllNodes = false } = {}): Command {
  const where = isForAllNodes ? ", at the same path on every node" : "";
  return command
    .option("--s3-endpoint <url>", S3_ENDPOINT_HELP)
    .option("--s3-region <name>", S3_REGION_HELP)
    .option("--s3-credentials <file>", s3CredentialsHelp(where))
    .option("--ceph-conf <file>", `Ceph configuration file that names the keyring${where} (default: /etc/ceph/ceph.conf)`)
    .option("--ceph-user <name>", "Ceph user, as in client.NAME (default: admin)")
    .option("--insecure-store", "allow S3 without TLS, and Ceph without cephx or secure mode");
}
