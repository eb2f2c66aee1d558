/** Messages between the main thread and a RADOS Worker. Memory is passed by address, and belongs to the Worker until the job is done. */

export interface RadosPlace {
  readonly pool: string;
  /** The Ceph user, as client.NAME. */
  readonly user: string;
  /** The Ceph configuration file, or null for librados' search path. */
  readonly conf: string | null;
  /** If true, authentication and encryption are as the configuration says, and may be off. */
  readonly insecure?: boolean | undefined;
}

export interface AddressedMemory {
  readonly address: number;
  readonly length: number;
}

export type RadosJob =
  | { readonly what: "put"; readonly name: string; readonly isNew: boolean; readonly memory: AddressedMemory }
  | { readonly what: "get"; readonly name: string; readonly offset: number; readonly memory: AddressedMemory }
  | { readonly what: "stat" | "delete"; readonly name: string }
  | { readonly what: "list"; readonly part: number; readonly parts: number; readonly max: number }
  | { readonly what: "free" };

export type ToRadosWorker =
  | { readonly kind: "open"; readonly place: RadosPlace }
  | { readonly kind: "job"; readonly job: number; readonly namespace: string; readonly work: RadosJob }
  | { readonly kind: "stop" };

export interface RadosObject {
  readonly name: string;
  readonly bytes: number;
  readonly modifiedMs: number;
}

/** A job's result. null instead means that the object does not exist, that it does for a put with `isNew`, or that a list exceeds `max`. */
export interface RadosResult {
  readonly bytesRead: number;
  readonly objects: readonly RadosObject[];
  /** The pool's total and free bytes; null if the monitor does not know them. */
  readonly space: { readonly totalBytes: number; readonly freeBytes: number } | null;
}

export type FromRadosWorker =
  | { readonly kind: "opened"; readonly error: string | null }
  | { readonly kind: "done"; readonly job: number; readonly result: RadosResult | null }
  | { readonly kind: "failed"; readonly job: number; readonly error: string; readonly errno: number | null }
  | { readonly kind: "stopped" };
