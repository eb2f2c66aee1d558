/** Tries the etcd of a new cluster file, and explains a failure in terms of the options of `kiseki cluster init`. */
import { discard } from "#common/discard.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { type ClusterFile, etcdOf, prefixOf } from "#node/cluster/cluster-file.ts";
import { isAccessDenied } from "#node/cluster/etcd/grpc.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { type EtcdStatuses, oldEtcdNotice, separateEtcdsProblem, unsafeEtcdProblems } from "#node/cluster/status/etcd-setup.ts";

/** Translates the message of the resolver, the socket or the TLS library into a cause and its remedy. */
function explain(message: string, endpoint: string, { ca, cert, key }: ClusterFile["etcd"]): string {
  const says = (pattern: RegExp): boolean => pattern.test(message);
  const reported = message.replace(/^etcd can't be reached: /, "");
  if (says(/ECONNREFUSED/)) return "the connection is refused; check the port, and that etcd is running";
  if (says(/getaddrinfo/)) return "the host name does not resolve; check --etcd";
  if (says(/did not respond|UNREACH|ETIMEDOUT/)) return `${reported}; check the address and the firewall`;
  if (says(/Invalid CA/)) return "--etcd-ca is not a certificate; give a file in PEM format";
  if (says(/KEY_(VALUES|TYPE)_MISMATCH/)) return "--etcd-key is not the key of --etcd-cert; give a matching pair";
  if (says(/PEM routines|BAD_DECRYPT/))
    return "--etcd-cert or --etcd-key is invalid; give a certificate and an unencrypted key in PEM format";
  if (says(/altnames/))
    return `etcd's certificate does not name this host (${reported.replace(/^.*altnames: /, "")}); use one of its names in --etcd`;
  if (says(/certificate (has expired|is not yet valid)/)) return `etcd's ${reported}; check the clocks, or renew the certificate`;
  if (says(/unable to (verify|get)|self.signed|signature failure/))
    return ca === undefined
      ? "etcd's certificate is from an unknown CA; give that CA with --etcd-ca"
      : "etcd's certificate is not from the CA in --etcd-ca; give the CA that has signed it";
  if (says(/ALERT_(BAD_CERTIFICATE|UNKNOWN_CA|CERTIFICATE_)/))
    return cert === undefined || key === undefined
      ? "etcd requires a client certificate; give both --etcd-cert and --etcd-key"
      : "etcd refuses the certificate in --etcd-cert; it must be unexpired, allow client authentication, and be from etcd's --trusted-ca-file";
  if (says(/before secure TLS connection|WRONG_VERSION_NUMBER/))
    return "the port does not speak TLS; check the port, and whether etcd serves http:// there";
  if (endpoint.startsWith("http:")) return `${reported}; check that this is etcd's client port, and whether it serves https://`;
  return `${reported}; check that this is etcd's client port, and that the certificates match`;
}

/**
 * Returns the members' statuses. An etcd that already has the cluster passes although it is unsafe, so that nodes can still be replaced.
 * @throws CommandError if etcd is unsafe, or the endpoints belong to separate etcds, on which the nodes would not see each other's changes
 */
export async function requireOneEtcd(file: ClusterFile, optOut?: string): Promise<EtcdStatuses> {
  using client = etcdOf(file);
  const [separate, statuses] = await Promise.all([separateEtcdsProblem(file), client.statuses()]);
  if (separate !== null) throw new CommandError(ExitStatus.failure, separate);
  const unsafe = unsafeEtcdProblems(statuses, optOut);
  if (unsafe.length === 0 || (await client.get(prefixOf(file) + Key.format()).catch(discard))) return statuses;
  // An open etcd has the exit status of http://.
  throw new CommandError(statuses.some(({ isOpen }) => isOpen) ? ExitStatus.usage : ExitStatus.failure, unsafe.join("; "));
}

/**
 * Returns warnings about an etcd that works in part, and a notice if its version is old.
 * @throws CommandError when no member responds, as requireOneEtcd does, or when etcd denies access to the cluster's keys
 */
export async function checkEtcd(file: ClusterFile): Promise<{ warnings: string[]; notice: string | null }> {
  const { endpoints } = file.etcd;
  using client = etcdOf(file);
  const failureOf = (endpoint: string): Promise<{ endpoint: string; cause: string }[]> =>
    client.ping(endpoint).then(
      () => [],
      (error: unknown) => [{ endpoint, cause: explain(messageOf(error), endpoint, file.etcd) }],
    );
  const failures = (await Promise.all(endpoints.map(failureOf))).flat();
  const problems = [...Map.groupBy(failures, ({ cause }) => cause)].map(
    ([cause, failed]) => `etcd does not respond at ${failed.map(({ endpoint }) => endpoint).join(", ")}: ${cause}`,
  );
  if (failures.length === endpoints.length) throw new CommandError(ExitStatus.unreachable, problems.join(". "));
  await client.get(prefixOf(file) + Key.format()).catch((error: unknown) => {
    if (isAccessDenied(error)) throw new CommandError(ExitStatus.failure, messageOf(error), { cause: error });
    // Other failures, such as an election, may pass before a node starts.
    problems.push(`etcd serves no reads (${messageOf(error)}); nodes wait until its members have a quorum`);
  });
  const statuses = await requireOneEtcd(file, "give --insecure-etcd");
  return { warnings: problems, notice: oldEtcdNotice(statuses.map(({ status }) => status?.version ?? null)) };
}
