/** etcd's requests and responses as kiseki uses them, with string keys and number revisions. codec.ts encodes and decodes them. */

export interface KeyValue {
  readonly key: string;
  readonly value: Uint8Array;
  /** Revision of the transaction that wrote the key. */
  readonly modRevision: number;
  /** The lease whose expiry deletes the key, or 0. */
  readonly lease: bigint;
}

/** A precondition of a transaction. `modRevision` 0 means that the key is absent. */
export type Compare =
  | ({ readonly key: string } & ({ readonly modRevision: number } | { readonly value: string }))
  /** No key with the prefix was created or rewritten after this revision. Deletions do not count. */
  | { readonly prefix: string; readonly unchangedSince: number };

export type Change =
  | { readonly put: string; readonly value: Uint8Array | string; readonly lease?: bigint }
  /** With `end`, deletes the range [remove, end). */
  | { readonly remove: string; readonly end?: string };

export interface KeyEvent extends KeyValue {
  readonly deleted: boolean;
}

/** The first key after all keys with the prefix. */
export function endOfPrefix(prefix: string): string {
  return `${prefix.slice(0, -1)}${String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1)}`;
}

export interface RangeOptions {
  readonly limit: number;
  /** The revision to read; 0 is the current one. */
  readonly revision?: number;
  readonly keysOnly?: boolean;
  /** The result may be stale, and needs no quorum. */
  readonly serializable?: boolean;
  /** Selects keys written at or after this revision. etcd then reads the whole range, whatever the limit. */
  readonly since?: number;
}

export interface RangePage {
  readonly revision: number;
  /** The member's Raft term. */
  readonly term: number;
  readonly values: KeyValue[];
  readonly more: boolean;
  /** Keys in the whole range, whatever the limit. */
  readonly count: number;
}

export interface WatchRequest {
  readonly key: string;
  readonly end: string;
  readonly fromRevision: number;
  /** Identifies the watch in responses, on a stream with several. */
  readonly id?: number;
  readonly putsOnly?: boolean;
}

export interface WatchResponse {
  readonly id: number;
  readonly revision: number;
  /** The watch has ended. */
  readonly canceled: boolean;
  /** Whether the watch ended because its start revision was compacted. */
  readonly compacted: boolean;
  /** A transaction's changes may continue in the next response. */
  readonly fragment: boolean;
  readonly events: KeyEvent[];
}

/**
 * Ends an endpoint whose member may admit anonymous clients. It is a URL fragment, which connections ignore, because 0.10.0 refuses a
 * cluster file with an unknown field.
 */
export const INSECURE_SUFFIX = "#insecure";

export interface EtcdStatus {
  /** The member's version. It is null, like `bytes`, if the member runs but denies its status to this user. */
  readonly version: string | null;
  readonly bytes: number | null;
  /** The member's quota, or null if it is unknown or disabled. The status has it from etcd 3.6. */
  readonly quotaBytes: number | null;
  readonly isLeader: boolean;
  /** Active alarms of the whole etcd cluster, such as NOSPACE and CORRUPT. */
  readonly alarms: readonly string[];
}
