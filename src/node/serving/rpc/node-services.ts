/** The interface between the RPC layer and the rest of the node. StorageNode implements it. */
import type { MaybePromise } from "../../../common/async/maybe-promise.ts";
import type { RequestOf } from "../../../common/protocol/messages.ts";
import type { FairScheduler } from "../../../common/transport/rpc-server/fair-scheduler.ts";
import type { AuditLog } from "../../access/audit-log.ts";
import type { ChunkServices } from "../chunk-server/chunk-connection.ts";
import type { Receipts } from "../../cluster/chunks/receipts.ts";
import type { Member } from "../../cluster/member.ts";
import type { SnapshotFeature } from "../../cluster/state/format-upgrade.ts";
import type { AdmissionControl } from "../admission.ts";
import type { DiskReserve } from "../../space/disk-reserve.ts";
import type { KeyStore } from "../../datadir/node-database.ts";
import type { Fabrics } from "../fabric/connection-fabric.ts";
import type { GrantRegistry } from "../../access/grant-registry.ts";
import type { Grants } from "../../access/grants.ts";
import type { GarbageCollector } from "../../maintenance/gc.ts";
import type { Migrations } from "../../maintenance/migrations.ts";
import type { FileHost } from "../../maintenance/settings.ts";
import type { ViewedNode } from "../../monitoring/node-view.ts";
import type { LimitsStore } from "../../space/limits.ts";
import type { PolicyStore } from "../../tenant/policy/policy-store.ts";
import type { Session } from "../../coherence/sessions/session.ts";
import type { Sessions } from "../../coherence/sessions/sessions.ts";
import type { Tenant } from "../../tenant/tenant.ts";

export interface NodeServices {
  readonly cluster: string;
  readonly version: string;
  readonly sessions: Sessions;
  readonly grants: Grants;
  readonly grantRegistry: GrantRegistry;
  readonly settings: FileHost;
  readonly audit: AuditLog;
  readonly scheduler: FairScheduler;
  readonly admission: Pick<AdmissionControl, "greeted" | "tenantLeft">;
  readonly policy: Pick<PolicyStore, "effective" | "unset">;
  readonly collector: Pick<GarbageCollector, "sweepPart">;
  readonly migrations: Migrations;
  /** Creates the tenant on its first contact. */
  tenant(name: string): Promise<Tenant>;
  readonly keys: KeyStore;
  readonly member: Pick<Member, "nodes" | "peers" | "routing">;
  /** Serves chunk-only connections; null outside a cluster. */
  readonly chunkServices: ChunkServices | null;
  readonly receipts: Receipts;
  /** Tells the chunk servers that a namespace of the tenant is gone. */
  readonly authority: { changed(tenant: string): void };
  /** null: no fabric. */
  readonly rdma: Fabrics | null;
  readonly limits: Pick<LimitsStore, "of">;
  readonly reserve: Omit<DiskReserve, "close">;
  readonly view: ViewedNode;
  /** Records a session's description of itself. */
  introduced(session: Session, about: RequestOf<"introduce">): void;
  /** Renames the tenant's namespaces, in the policy too. @throws NodeError */
  rename(tenant: Tenant, renamed: RequestOf<"namespaceRename">["renamed"]): Promise<void>;
  /** Raises the stored formats, so that releases which would collect a snapshot's chunks, or ignore a hold, refuse the data. @throws NodeError */
  enableSnapshots(feature: SnapshotFeature): Promise<void>;
  /** Destroys the tenant's keys and ends its sessions. Returns how many keys there were. */
  shred(tenant: string): MaybePromise<number>;
}
