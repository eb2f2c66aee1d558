/** The cluster's tenants and namespaces, as this node has last heard of them, and its copies of them. */
import { pollUntil } from "#common/async/poll.ts";
import type { GrantedNamespace } from "#common/pki/grant-scope.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import type { KeyStore } from "#node/datadir/node-database.ts";
import type { Findings } from "#node/health/findings.ts";
import type { MetadataEngine } from "#node/metadata/engine.ts";
import type { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import type { Tenant, TenantSettings } from "#node/tenant/tenant.ts";
import { Key, parseRetired } from "../layout/key-layout.ts";
import type { LocalShards, Tenants } from "../member.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { ClusterTenant } from "./cluster-tenant.ts";
import type { RetiringParts } from "./retired-namespaces.ts";

/** Poll interval while the databases of a tenant that this node has lost are closing. */
const CLOSING_POLL_MS = 100;

export interface ClusterTenantsOptions extends RetiringParts {
  readonly state: ClusterState;
  readonly keys: Pick<KeyStore, "isShredded">;
  readonly findings: Findings;
  /** Whether this node has started, and has not begun to stop. */
  readonly isRunning: () => boolean;
}

export class ClusterTenants implements Tenants {
  readonly areCreatedOnContact = false;
  readonly #options: ClusterTenantsOptions;

  constructor(options: ClusterTenantsOptions) {
    this.#options = options;
  }

  knows(tenant: string): boolean {
    return this.#options.state.text(Key.tenant(tenant)) !== null;
  }

  namespaces(tenant: string): string[] {
    return this.#options.logs.namespaces(tenant);
  }

  isLive(tenant: string, namespace: string, id: string): boolean {
    const { state } = this.#options;
    const of = `${tenant}/${namespace}`;
    return state.text(Key.ns.below() + of) === id && parseRetired(state.text(Key.retired.below() + of), id) === null;
  }

  async existing(tenant: string, namespaces: readonly GrantedNamespace[]): Promise<GrantedNamespace[]> {
    return namespaces.filter(({ ns, id }) => this.isLive(tenant, ns, id));
  }

  follows(tenant: string, namespace: string): boolean {
    const { state, logs, findings, isRunning } = this.#options;
    const of = `${tenant}/${namespace}`;
    const isLive = parseRetired(state.text(Key.retired.below() + of), state.text(Key.ns.below() + of) ?? "") === null;
    return isRunning() && isLive && logs.follows(tenant, namespace) && !findings.hasShard(tenant, namespace);
  }

  instantiate(name: string, engine: MetadataEngine, chunks: ChunkStore, settings: TenantSettings): Tenant {
    return new ClusterTenant(name, engine, chunks, settings, this.#options);
  }

  localShards(engine: SqliteEngine): LocalShards {
    const { logs, keys } = this.#options;
    return {
      list: () => logs.held().filter(({ tenant }) => !keys.isShredded(tenant)),
      open: async ({ tenant, namespace }) => {
        await pollUntil(() => !logs.isClosing(tenant), { everyMs: CLOSING_POLL_MS });
        return logs.isReadable(tenant, namespace) ? await engine.open(tenant, namespace) : null;
      },
    };
  }
}
