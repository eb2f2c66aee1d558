/** A tenant, as the accounting of space uses it. ../tenant implements it. */
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import type { ChunkHolds } from "#node/references/chunk-holds.ts";
import type { ReplacedChunks } from "#node/references/replaced-chunks.ts";
import type { NamespaceQuotas } from "./namespace-quotas.ts";
import type { SpaceAccount } from "./space-account.ts";
import type { SpaceNamespace } from "./space-namespaces.ts";

export interface SpaceTenant {
  readonly name: string;
  readonly chunks: ChunkStore;
  readonly holds: ChunkHolds;
  readonly replaced: ReplacedChunks;
  readonly space: SpaceAccount;
  readonly quotas: NamespaceQuotas;
  readonly exemptBytes: number;
  find(name: string): SpaceNamespace | undefined;
  /** @throws NodeError "not_found" */
  namespace(name: string): SpaceNamespace;
}
