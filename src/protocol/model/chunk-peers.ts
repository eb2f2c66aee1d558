/** The requests with which a cluster node that transfers a tenant's chunks consults the tenant's replicas and its owner. */

/** Chunks in one lookup. */
export const LOOKUP_IDS_MAX = 256;
/** Uploads in one report: about 350 KiB. */
export const REPORTED_UPLOADS_MAX = 4_096;

export interface ChunkLookup {
  tenant: string;
  /** Each with its original name and its id in hexadecimal. Empty: all namespaces of the tenant. */
  namespaces: { ns: string; id: string }[];
  /** Only present references count. Otherwise former ones count too, until garbage collection forgets them. */
  isCurrent: boolean;
  ids: Uint8Array[];
}

export interface LookupResult {
  /** For each id, whether one of the namespaces refers to it. */
  found: boolean[];
  /** False: the node lacks one of the namespaces, so a chunk that it has not found may be referenced. */
  isComplete: boolean;
}

/** A chunk that a chunk server has created. */
export interface ReportedUpload {
  /** As the client named it in hello. */
  session: Uint8Array;
  id: Uint8Array;
  receipt: Uint8Array;
}

export interface AllowanceRenewal {
  tenant: string;
  /** `uris`: its scope, as in its certificate. null: the tenant's own credentials. */
  grant: { serial: string; expiresAtMs: number; uris: string[] } | null;
  /** The address of the node that asks. */
  holder: string;
  /** The allowance that ends with this request; 0: none. */
  returnedId: number;
  uploads: ReportedUpload[];
  /** The bytes that the node has admitted and not yet reported. The next allowance covers them in any case. */
  keptBytes: number;
  wantsMore: boolean;
}

export interface ChunkPeerMessages {
  chunkLookup: { request: ChunkLookup; response: LookupResult };
  /** To the owner: see node/quota/allowances.ts. `bytes` may be admitted beyond those kept. `id` is 0 if both are 0. */
  allowanceRenew: { request: AllowanceRenewal; response: { id: number; bytes: number; validMs: number } };
  /** From the owner. The node responds when it has returned its allowance. An empty `serial` stands for the tenant's own credentials. */
  allowanceRecall: { request: { tenant: string; serial: string }; response: Record<string, never> };
}
