/** Connects to the cluster's etcd for the duration of one command. */

import { type ClusterFile, etcdOf, prefixOf } from "#node/cluster/cluster-file.ts";
import type { EtcdClient } from "#node/cluster/etcd/client.ts";
import { fileOf, withEtcdErrors } from "../shared/connect/cluster-file.ts";
import type { ClusterOptions } from "./options.ts";

/** @throws CommandError */
export async function withEtcd(
  options: ClusterOptions,
  work: (etcd: EtcdClient, prefix: string, file: ClusterFile) => Promise<void>,
): Promise<void> {
  const file = fileOf(options);
  using etcd = etcdOf(file);
  await withEtcdErrors(file, () => work(etcd, prefixOf(file), file));
}
