/** The namespaces and chunks of a tenant that one grant reaches. Everything else looks as if it did not exist. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { GrantedNamespace } from "#common/pki/grant-scope.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { isMarked, isMarkedFor } from "#common/protocol/model/chunk-ids.ts";
import { namespaceOf, parseSnapshotAddress } from "#common/protocol/model/snapshots.ts";
import type { UploadRestriction } from "#node/chunks/chunk-store.ts";
import type { Grant } from "#node/coherence/sessions/grant.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import { GrantSpace } from "#node/space/grant-space.ts";
import type { Namespace } from "#node/tenant/namespace-set.ts";
import type { Tenant } from "#node/tenant/tenant.ts";

/** A request beyond a grant's scope. The audit log records it whatever its code is. */
export class ScopeError extends NodeError {}

/** A chunk belongs to a namespace until garbage collection forgets it, because a reader may still have an older extent map. */
export const UNTIL_COLLECTED = Number.MAX_SAFE_INTEGER;

/** The ids of namespaces, in hexadecimal. Reading one may have to open its shard. */
const ids = new WeakMap<Namespace, string>();

/**
 * The namespace whose mark an uploaded id has; null if it has none.
 * @throws ScopeError if the mark is not that of a writable entry
 */
export function namespaceOfUpload(entries: readonly GrantedNamespace[], id: Uint8Array): string | null {
  if (!isMarked(id)) return null;
  const own = entries.find(({ ns, isWritable }) => isWritable && isMarkedFor(id, ns));
  if (own === undefined) throw new ScopeError("not_authorized", `chunk ${id.toHex()} belongs to a namespace that the grant cannot write`);
  return own.ns;
}

export class GrantAccess {
  readonly grant: Grant;
  readonly tenant: Tenant;
  readonly #sessionId: Uint8Array;
  /** The grant's namespaces whose database does not open. They are listed, or a mount would take them for deleted. */
  #corrupt: readonly string[] = [];

  constructor(grant: Grant, tenant: Tenant, sessionId: Uint8Array) {
    this.grant = grant;
    this.tenant = tenant;
    this.#sessionId = sessionId;
  }

  /** Runs `next` in a turn of the event loop in which the ids of the grant's namespaces are known. The other methods need that. */
  whenReady<T>(next: () => MaybePromise<T>, corrupt: readonly string[] = []): MaybePromise<T> {
    for (const { ns } of this.grant.scope.namespaces) {
      const namespace = this.tenant.find(ns);
      if (namespace === undefined || ids.has(namespace) || corrupt.includes(ns)) continue;
      return unlessCorrupt(() => namespace.shard.state()).then((state) => {
        if (state !== null) ids.set(namespace, state.id.toHex());
        return this.whenReady(next, state === null ? [...corrupt, ns] : corrupt);
      });
    }
    this.#corrupt = corrupt;
    return next();
  }

  /** Whether a granted namespace still exists. It is false once the namespace is deleted, even if another gets its name. */
  #exists({ ns, id }: GrantedNamespace): boolean {
    const namespace = this.tenant.find(ns);
    return namespace !== undefined && ids.get(namespace) === id;
  }

  get #entries(): GrantedNamespace[] {
    return this.grant.scope.namespaces.filter((entry) => this.#exists(entry));
  }

  /** The original names of the namespaces of which the grant reaches something. */
  get names(): string[] {
    return [...new Set(this.#entries.map(({ ns }) => ns)), ...this.#corrupt].sort();
  }

  /** `address` is a namespace or a snapshot. */
  mayRead(address: string): boolean {
    const { ns, id } = parseSnapshotAddress(address) ?? { ns: address, id: null };
    return this.grant.entriesOf(ns).some((entry) => this.#exists(entry) && (entry.snapshot === null || entry.snapshot === id));
  }

  mayWrite(ns: string): boolean {
    return this.grant.entriesOf(ns).some((entry) => entry.isWritable && this.#exists(entry));
  }

  /** @throws ScopeError; NodeError "damaged" */
  requireRead(address: string): void {
    if (this.mayRead(address)) return;
    if (this.#corrupt.includes(namespaceOf(address))) throw new NodeError("damaged", `the database of namespace ${address} is corrupt`);
    throw new ScopeError("not_found", `no namespace ${address}`);
  }

  /** @throws ScopeError */
  requireWrite(ns: string): void {
    if (this.mayWrite(ns)) return;
    this.requireRead(ns);
    throw new ScopeError("not_authorized", `the grant for namespace ${ns} is read-only`);
  }

  get isWriter(): boolean {
    return this.#entries.some(({ isWritable }) => isWritable);
  }

  /** @throws NodeError */
  space(): Promise<GrantSpace> {
    const writable = this.#entries.flatMap(({ ns, isWritable }) => (isWritable ? this.tenant.namespace(ns) : []));
    return GrantSpace.of(this.grant, this.tenant, this.#sessionId, writable);
  }

  /** Whether the session has uploaded the chunk, or a namespace of the grant refers to it. A shard counts its snapshots' references as its own. */
  async reachesChunk(id: Uint8Array): Promise<boolean> {
    const { tenant } = this;
    if (tenant.holds.isHeldBy(this.#sessionId, id)) return true;
    let failure: unknown = null;
    for (const { ns } of this.#entries) {
      try {
        if (await tenant.find(ns)?.shard.holdsChunk(id, UNTIL_COLLECTED)) return true;
      } catch (error) {
        // Another namespace may have the chunk.
        failure = error;
      }
    }
    if (failure !== null) throw failure;
    // A restart or failover has lost the list of the session's uploads. No other namespace or session claims those.
    if (!this.isWriter || !tenant.holds.isReturning(this.#sessionId) || tenant.holds.isHeld(id)) return false;
    return (await tenant.references([id], UNTIL_COLLECTED)).recent.size === 0;
  }

  /** @throws ScopeError for an id of another namespace */
  restrictUpload(id: Uint8Array): UploadRestriction {
    const { tenant } = this;
    const ns = namespaceOfUpload(this.#entries, id);
    if (ns !== null) return { isReferenced: () => tenant.namespace(ns).shard.holdsChunk(id, 0) };
    return { isReferenced: async () => (await tenant.references([id], 0)).referenced.size > 0 };
  }
}
