/** Implements `kiseki cluster init`: writes the cluster's name, its CA, and the locations of etcd and the chunks to one file. */

import { resolve } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { CHUNKS_EXPECTED } from "#common/config/chunks-place.ts";
import { isRemoteHttp, isRemoteHttps } from "#common/config/loopback.ts";
import { readTextFile } from "#common/config/syntax/text-file.ts";
import { parseSeconds } from "#common/config/syntax/units.ts";
import { messageOf } from "#common/message-of.ts";
import { newCluster, readCluster } from "#common/pki/cluster.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { INSTANCE_ID_BYTES } from "#common/protocol/limits.ts";
import { type ClusterFile, clusterFileSchema } from "#node/cluster/cluster-file.ts";
import { INSECURE_SUFFIX } from "#node/cluster/etcd/messages.ts";
import { accessOf } from "../shared/options/chunks-options.ts";
import { nameOfOut, reportOut, writeOut } from "../shared/output/out-file.ts";
import { UsageError } from "../shared/usage-error.ts";
import { checkEtcd } from "./check-etcd.ts";
import { checkStore } from "./check-store.ts";
import type { ClusterInitOptions } from "./options.ts";

/** The error message for each invalid field of the cluster file. */
const EXPECTED: Readonly<Record<string, string>> = {
  etcd: "--etcd: expected http(s)://HOST:PORT[,http(s)://HOST:PORT]",
  chunks: `--chunks: expected ${CHUNKS_EXPECTED}, or a directory that all nodes share`,
  replicas: "--replicas: expected a number from 1 to 9",
  leaseSeconds: "--lease: expected whole seconds from 1 to 60, such as 2s",
};

function textOf(option: string, path: string | undefined): string | undefined {
  if (path === undefined) return undefined;
  try {
    return readTextFile(path);
  } catch (error) {
    throw new CommandError(ExitStatus.failure, `${option} ${path}: can't be read (${messageOf(error)})`, { cause: error });
  }
}

/** The password comes from a file, because every user of a host can read a command line. @throws CommandError, which quotes no secret */
function loginOf({ etcd, etcdUser: user, etcdPasswordFile: path }: ClusterInitOptions): ClusterFile["etcd"]["login"] {
  if (etcd.includes("@")) throw usageError("--etcd: a URL cannot carry a user or password; give --etcd-user and --etcd-password-file");
  if (user === undefined && path === undefined) return undefined;
  if (user === undefined || user === "") throw new UsageError("--etcd-password-file needs a user; give --etcd-user NAME");
  if (user.includes(":")) throw usageError("--etcd-user: expected a name without a password; put the password into --etcd-password-file");
  if (path === undefined) throw new UsageError("--etcd-user needs a password; give --etcd-password-file FILE");
  const [password = ""] = (textOf("--etcd-password-file", path) ?? "").split("\n");
  if (password === "")
    throw new CommandError(ExitStatus.failure, `--etcd-password-file ${path}: the first line is empty; put the password there`);
  return { user, password };
}

/** @throws CommandError */
export async function clusterInit(options: ClusterInitOptions): Promise<void> {
  const leaseMs = parseSeconds(options.lease);
  const { cluster, ca } = options.ca === undefined ? await newCluster() : readCluster(resolve(options.ca));
  const parsed = clusterFileSchema.safeParse({
    version: 1,
    cluster,
    instance: crypto.getRandomValues(new Uint8Array(INSTANCE_ID_BYTES)).toHex(),
    etcd: {
      endpoints: options.etcd.split(",").map((url) => (options.insecureEtcd === true && isRemoteHttps(url) ? url + INSECURE_SUFFIX : url)),
      ca: textOf("--etcd-ca", options.etcdCa),
      cert: textOf("--etcd-cert", options.etcdCert),
      key: textOf("--etcd-key", options.etcdKey),
      login: loginOf(options),
    },
    chunks: /^[a-z0-9]+:/.test(options.chunks) ? options.chunks : resolve(options.chunks),
    replicas: Number(options.replicas),
    leaseSeconds: leaseMs === null ? Number.NaN : leaseMs / 1_000,
    ca,
  });
  if (!parsed.success) {
    throw usageError(EXPECTED[String(parsed.error.issues[0]?.path[0])] ?? parsed.error.message);
  }
  const { etcd, chunks } = parsed.data;
  const access = accessOf({ ...options, chunks: chunks.startsWith("/") ? undefined : chunks });
  if (options.insecureEtcd !== true && etcd.endpoints.some(isRemoteHttp))
    throw usageError("--etcd: http:// to another host is not encrypted; use https://, or give --insecure-etcd");
  const file = { ...parsed.data, access };
  const { warnings: ofEtcd, notice } = await checkEtcd(file);
  const warnings = [...ofEtcd, ...(await checkStore(file))];
  try {
    await writeOut(options.out, `${JSON.stringify(file, null, 2)}\n`);
  } catch (error) {
    if (codeOf(error) !== "EEXIST") throw error;
    const remedy = "delete it if no node has started with it, or give another --out";
    throw new CommandError(ExitStatus.failure, `${options.out}: already exists, and a cluster file is never overwritten; ${remedy}`);
  }
  for (const warning of warnings) process.stderr.write(`kiseki: warning: ${warning}\n`);
  if (notice !== null) process.stderr.write(`kiseki: note: ${notice}\n`);
  reportOut(
    options.out,
    `kiseki: ${nameOfOut(options.out, "cluster file")} created; copy it to each node and run there: kiseki serve --cluster ${nameOfOut(options.out, "FILE")} --node-id NAME ...\n`,
  );
}
