import type { TenantGrant } from "#common/pki/stored-grant.ts";

/** Gives every node all revocations and all records of grants. ../cluster implements it. */
export interface GrantSharing {
  /** Resolves when this node has read the records of all grants once. */
  readonly loaded: Promise<void>;
  /** Resolves when this node honours every revocation that etcd had at the call. @throws NodeError "io"; GrpcError */
  catchUpRevocations(): Promise<void>;
  /** Catches up with the cluster's revocations, grants and certificates. @throws NodeError "io" */
  catchUp(): Promise<void>;
  /**
   * Resolves when this node's revocations are durable, in every form that a member reads. `fileFailure` says why pki/revoked lacks some,
   * which matters only without etcd. @throws NodeError "io"
   */
  shareRevocations(fileFailure?: string | null): Promise<void>;
  /** Resolves when etcd has the records, which this node has stored. @throws GrpcError */
  shareGrants(grants: readonly TenantGrant[]): Promise<void>;
  /** @throws NodeError "io"; GrpcError */
  deleteRevocations(names: readonly string[]): Promise<void>;
  /** @throws GrpcError */
  deleteGrants(names: readonly string[]): Promise<void>;
}
