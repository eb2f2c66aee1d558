/** Writes the keys that need no owner. A tenant's own keys go through its log: see ../replication/tenant-log.ts. */
import type { EtcdClient } from "../etcd/client.ts";
import type { Change, Compare } from "../etcd/messages.ts";
import type { EtcdQuota } from "./etcd-quota.ts";
import { below } from "./key-layout.ts";

export class EtcdWriter {
  readonly #etcd: Pick<EtcdClient, "txn">;
  readonly #prefix: string;
  readonly #quota: EtcdQuota;

  constructor(etcd: Pick<EtcdClient, "txn">, prefix: string, quota: EtcdQuota) {
    this.#etcd = etcd;
    this.#prefix = prefix;
    this.#quota = quota;
  }

  /** The keys come without the prefix. @throws GrpcError */
  async write(changes: readonly Change[]): Promise<void> {
    await this.writeIf([], changes);
  }

  /** The keys of the conditions have the prefix. @returns whether they held @throws GrpcError */
  async writeIf(conditions: readonly Compare[], changes: readonly Change[]): Promise<boolean> {
    const all = changes.map((change) => below(this.#prefix, change));
    return (await this.#quota.observe(this.#etcd.txn(conditions, all))).succeeded;
  }
}
