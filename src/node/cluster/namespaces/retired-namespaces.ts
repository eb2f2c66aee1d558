/**
 * Revivable deleted namespaces in a cluster. Such a namespace keeps its log and its replicas, and the key kept/<tenant>/<namespace> only
 * hides it from clients. Delete and undelete are therefore one etcd write each, and survive a failover.
 */
import { NodeError } from "#common/protocol/errors.ts";
import type { RenamedNamespaces } from "#common/protocol/messages.ts";
import type { EngineShard, MetadataEngine, RetiredShard } from "#node/metadata/engine.ts";
import type { EtcdClient } from "../etcd/client.ts";
import type { Change } from "../etcd/messages.ts";
import type { EtcdQuota } from "../layout/etcd-quota.ts";
import { formatRetired, Key, parseRetired } from "../layout/key-layout.ts";
import type { Ownership } from "../membership/ownership.ts";
import type { ShardLogs } from "../replication/shard-logs.ts";
import type { TenantLog } from "../replication/tenant-log.ts";
import { readTexts } from "../state/read-keys.ts";

/** The prefix before the name in a RetiredShard's id. No namespace's name begins with a dot. */
const ID_PREFIX = ".kept-";

export interface RetiringParts {
  readonly etcd: EtcdClient;
  readonly prefix: string;
  readonly logs: ShardLogs;
  readonly etcdQuota: EtcdQuota;
  readonly ownership: Ownership;
}

function retiredShard(namespace: string, untilSec: number): RetiredShard {
  return { id: ID_PREFIX + namespace, namespace, untilSec };
}

/** One tenant's view of the node's engine, for one term of ownership. */
export class RetiringEngine implements MetadataEngine {
  readonly #engine: MetadataEngine;
  readonly #parts: RetiringParts;
  /** The retired namespaces, by id. */
  readonly #retired = new Map<string, RetiredShard>();
  #log: TenantLog | null = null;

  constructor(engine: MetadataEngine, parts: RetiringParts) {
    this.#engine = engine;
    this.#parts = parts;
  }

  /** Reads etcd directly, because the watch may not have delivered this node's own last undelete yet. @throws GrpcError */
  async load(tenant: string): Promise<void> {
    const { etcd, prefix, logs, ownership } = this.#parts;
    this.#log = ownership.logOf(tenant);
    const texts = await readTexts(etcd, prefix + Key.retired.below(tenant));
    for (const namespace of logs.namespaces(tenant)) {
      const untilSec = parseRetired(texts.get(namespace) ?? null, logs.log(tenant, namespace).mark.toHex());
      if (untilSec !== null) this.#retired.set(ID_PREFIX + namespace, retiredShard(namespace, untilSec));
    }
  }

  /** @throws NodeError "shutting_down" once the tenant has been handed over, also where it has come back since */
  #requireOwner(): void {
    if (this.#log?.ended !== false) throw new NodeError("shutting_down", "another node is the tenant's owner");
  }

  list(tenant: string): string[] {
    return this.#engine.list(tenant).filter((namespace) => !this.#retired.has(ID_PREFIX + namespace));
  }

  /** @throws NodeError "exists" for a retained name. `kiseki namespace create` gives the new namespace another original name. */
  async open(tenant: string, name: string): Promise<EngineShard> {
    if (this.#retired.has(ID_PREFIX + name)) throw new NodeError("exists", `a deleted namespace ${name} is still kept`);
    return await this.#engine.open(tenant, this.#retired.get(name)?.namespace ?? name);
  }

  async retire(tenant: string, namespace: string, untilSec: number): Promise<RetiredShard> {
    const { mark } = this.#parts.logs.log(tenant, namespace);
    await this.#write(tenant, { put: Key.retired(tenant, namespace), value: formatRetired(untilSec, mark.toHex()) });
    const retired = retiredShard(namespace, untilSec);
    this.#retired.set(retired.id, retired);
    return retired;
  }

  retired(): RetiredShard[] {
    return [...this.#retired.values()].sort((a, b) => a.untilSec - b.untilSec);
  }

  async revive(tenant: string, { id, namespace }: RetiredShard): Promise<void> {
    await this.#write(tenant, { remove: Key.retired(tenant, namespace) });
    this.#retired.delete(id);
  }

  async delete(tenant: string, name: string): Promise<void> {
    // A later owner, even this node, may have revived it.
    this.#requireOwner();
    await this.#engine.delete(tenant, this.#retired.get(name)?.namespace ?? name);
    this.#retired.delete(name);
  }

  renamed(tenant: string): RenamedNamespaces | null {
    return this.#engine.renamed(tenant);
  }

  rename(tenant: string, renamed: RenamedNamespaces): Promise<void> {
    return this.#engine.rename(tenant, renamed);
  }

  close(): Promise<void> {
    return this.#engine.close();
  }

  /** A failure always reloads the tenant. It has already dropped the namespace, whose chunks would look unreferenced. */
  async #write(tenant: string, change: Change): Promise<void> {
    const { etcdQuota, ownership } = this.#parts;
    const log = this.#log;
    if (etcdQuota.isFull && log?.ended === false) ownership.lose(tenant);
    log?.push(change);
    await log?.barrier();
    this.#requireOwner();
  }
}
