/**
 * The questions that a chunk server asks its node. All arguments and results are plain data, so that a child process can relay them to its
 * parent. The server batches them, and keeps the responses about tenants and reads (chunk-server.ts). node-authority.ts responds.
 */
import type { GrantScope } from "#common/pki/grant-scope.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import type { WriteTurn } from "#node/chunks/chunk-store.ts";
import type { GrantValidity } from "#node/coherence/sessions/grant.ts";
import type { Referral } from "#node/space/held-allowance.ts";

export interface GrantFacts extends GrantValidity {
  readonly scope: GrantScope;
}

/** A client, as its certificate names it. */
export interface ChunkClient {
  readonly tenant: string;
  /** The client's grant, or null for the tenant's own credentials. */
  readonly grant: GrantFacts | null;
}

export interface TenantFacts {
  /** How long these facts may be used, counted from the question. `watch` can end that earlier. */
  readonly validMs: number;
  readonly isShredded: boolean;
  /** Whether grants are served. It is false at a cluster node that is cut off from etcd, and so learns of no revocation. */
  readonly servesGrants: boolean;
  /** Changes when a namespace is deleted, which ends all earlier results of `readable`. */
  readonly generation: number;
  /** The name numbers of the tenant's renamed chunks, by hexadecimal id: see chunk-names.ts. */
  readonly renamed: readonly (readonly [id: string, number: number])[];
}

export interface Upload {
  /** The session, as the client named it in hello. The owner checks that claim. */
  readonly session: Uint8Array;
  readonly id: Uint8Array;
  /** Encrypted size. */
  readonly bytes: number;
}

/** The permission to store one chunk. Pass its ticket to `finish`, whatever happens. */
export interface Admission {
  readonly ticket: number;
  readonly nameNumber: number;
  /** The upload must not create the chunk, because that would repair a lost one: see write-once.ts. */
  readonly isReferenced: boolean;
  /** The upload must be refused if the store has no conditional writes. */
  readonly needsExclusiveCreate: boolean;
  /** Present for a single node's own disk: see disk-turns.ts. */
  readonly turn?: WriteTurn;
}

export interface UploadResult {
  readonly ticket: number;
  /** The upload's outcome. After "failed", the chunk may have been stored nevertheless, and is then left to a sweep. */
  readonly outcome: "created" | "existed" | "failed";
}

/** Each result has the order of its arguments. The methods throw only NodeError. */
export interface ChunkAuthority {
  /** @throws NodeError "not_found" for a new tenant, which must contact its owner first */
  hello(tenant: string): Promise<ResponseOf<"hello">>;
  facts(tenant: string): Promise<TenantFacts>;
  /** Whether the grant's namespaces refer to each chunk. False if that is unknown. */
  readable(grant: GrantFacts, ids: readonly Uint8Array[]): Promise<boolean[]>;
  admit(client: ChunkClient, uploads: readonly Upload[]): Promise<(Admission | Referral)[]>;
  /** Returns the receipts. That of a failed upload is empty. */
  finish(results: readonly UploadResult[]): Promise<Uint8Array[]>;
  /** `onChange` is called when facts have changed before their time. A relay must keep these calls in order with the responses. */
  watch(onChange: () => void): void;
  /** The chunk server has stopped or died. Its unfinished uploads count as failed. */
  close(): void;
}
