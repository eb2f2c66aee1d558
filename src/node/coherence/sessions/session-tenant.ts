/** A tenant and its namespaces, as sessions.ts uses them. ../../tenant implements both. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { EngineShard } from "#node/metadata/engine.ts";
import type { NamespaceLeases } from "../leases/leases.ts";
import type { TenantLocks } from "../locks/tenant-locks.ts";
import type { Mounts } from "../open-files/mounts.ts";
import type { UnlinkedFiles } from "../open-files/unlinked-files.ts";
import type { GrantValidity } from "./grant.ts";
import type { Session } from "./session.ts";

export interface SessionNamespace {
  readonly name: string;
  readonly shard: EngineShard;
  readonly leases: NamespaceLeases<Session>;
  readonly unlinked: UnlinkedFiles;
}

/** The chunks that sessions have uploaded and not committed: see ChunkHolds. */
interface SessionHolds {
  expect(session: Uint8Array, fromMs: number, toMs: number): void;
  returned(session: Uint8Array): void;
  namesOf(session: Uint8Array): Iterable<string>;
  isReturning(session: Uint8Array): boolean;
  mayHoldDuplicates(session: Uint8Array): boolean;
  end(session: Uint8Array, lost: boolean): void;
  endAbandoned(hasSession: (key: string) => boolean, hasEnded: (grant: GrantValidity) => boolean): void;
}

/** The free space of a tenant or namespace, and the credits of its sessions: see SpaceAccount. */
export interface SessionSpace {
  readonly credits: { awaitDeclarations(sessions: ReadonlySet<string>): void; stopAwaiting(): void };
  readonly refusedAtMs: number;
  left(session: Uint8Array): MaybePromise<{ readonly totalBytes: number; readonly freeBytes: number }>;
  freeInodes(): MaybePromise<number | null>;
}

/** See NamespaceQuotas. */
interface SessionQuotas {
  isLimited(namespace: SessionNamespace): boolean;
  account(namespace: SessionNamespace): SessionSpace;
  knownUsage(namespace: SessionNamespace): MaybePromise<{ readonly inodes: number }>;
}

export interface SessionTenant {
  readonly name: string;
  readonly locks: TenantLocks;
  readonly mounts: Mounts;
  readonly holds: SessionHolds;
  readonly space: SessionSpace;
  readonly quotas: SessionQuotas;
  namespaces(): SessionNamespace[];
  visitedBy(session: Session): SessionNamespace[];
  currentName(ns: string): string;
  knownUsage(): MaybePromise<{ readonly inodes: number }>;
  startGrace(over: Promise<void>): void;
  endCredits(session: Session): void;
}
