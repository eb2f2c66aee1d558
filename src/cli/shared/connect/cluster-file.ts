/** Reads the cluster file, and converts etcd's errors into command failures. */

import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { type ClusterFile, readClusterFile } from "#node/cluster/cluster-file.ts";
import { DATA_LOSS, GrpcError, isAccessDenied } from "#node/cluster/etcd/grpc.ts";
import { ETCD_CORRUPT } from "#node/cluster/status/report.ts";

/** @throws CommandError */
export function fileOf(options: { readonly cluster: string }): ClusterFile {
  try {
    return readClusterFile(options.cluster);
  } catch (error) {
    throw new CommandError(ExitStatus.failure, messageOf(error), { cause: error });
  }
}

/** @throws CommandError if etcd does not respond, or refuses */
export async function withEtcdErrors<T>(file: ClusterFile, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    if (!(error instanceof GrpcError)) throw error;
    if (error.status === DATA_LOSS) throw new CommandError(ExitStatus.failure, ETCD_CORRUPT, { cause: error });
    if (isAccessDenied(error)) throw new CommandError(ExitStatus.failure, error.message, { cause: error });
    throw new CommandError(ExitStatus.unreachable, `etcd does not respond at ${file.etcd.endpoints.join(", ")}: ${error.message}`, {
      cause: error,
    });
  }
}
