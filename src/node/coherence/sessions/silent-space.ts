/**
 * Frees the space that the node keeps for sessions which have been silent for a minute, as those of killed jobs. Such a mount may only be
 * paused, so it loses only what counts against the limit that is short:
 *
 *   short of space           the session loses
 *   a namespace's quota      its deleted open files in that namespace
 *   the bound of its grant   its uncommitted chunks (space/grant-space.ts)
 *   tenant's quota, or disk  both, in all namespaces
 *
 * Its leases stay, so a file that is deleted later is kept for it again. A refused write waits for the space (space/spare-space.ts).
 */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { SharedRuns } from "#common/async/shared-runs.ts";
import { withTimeout } from "#common/async/timeout.ts";
import type { Logger } from "#common/log.ts";
import { MIB } from "#common/protocol/limits.ts";
import { NODE_SESSION_ID } from "#common/protocol/model/record-keys.ts";
import type { SessionState } from "#node/datadir/session-state.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import type { Session } from "./session.ts";
import type { SessionNamespace, SessionSpace, SessionTenant } from "./session-tenant.ts";

/** Space is short when less than this part of a disk or quota is free, and less than SHORT_MAX_BYTES. */
const SHORT_PART = 0.05;
const SHORT_MAX_BYTES = 64 * 1024 * MIB;
/** Space is short for this long after a refusal: two sweeps of the sessions. */
const REFUSAL_VALID_MS = 4_000;
/** A refused request waits this long for the deletions, and then asks again. So many files exceed no request's timeout. */
const WAIT_MS = 1_000;
/** A request that was refused just before the deletions ended asks for space within this time. */
const RETRY_MS = 1_000;

/** Implemented by Sessions. */
export interface SilentSessions {
  /** The tenant's dormant sessions, and the active ones that have been silent for a minute. */
  silentOf(tenant: string): Session[];
  /** Does nothing unless the session is silent and active. @throws NodeError */
  giveUpOn(session: Session): void;
  /** Runs `work` unless the session has returned. Its client cannot return meanwhile. */
  whileDormant(session: Session, work: () => Promise<void>): Promise<void>;
}

export class SilentSpace {
  readonly #sessions: SilentSessions;
  readonly #tenants: ReadonlyMap<string, SessionTenant>;
  readonly #logger: Logger;
  readonly #runs = new SharedRuns<string, void>();
  /** The performance.now() at which a refused request last asked for each tenant's space. */
  readonly #wantedAtMs = new Map<string, number>();
  readonly #freedAtMs = new Map<string, number>();
  /** The namespaces in which a session has no orphan record left. Its return replaces its state. */
  readonly #emptied = new WeakMap<SessionState, WeakSet<SessionNamespace>>();

  constructor(sessions: SilentSessions, tenants: ReadonlyMap<string, SessionTenant>, logger: Logger) {
    this.#tenants = tenants;
    this.#sessions = sessions;
    this.#logger = logger;
  }

  /** The performance.now() at which files or chunks of the tenant were last freed. Garbage collection has yet to delete the chunks. */
  freedAtMs(tenant: string): number {
    return this.#freedAtMs.get(tenant) ?? Number.NEGATIVE_INFINITY;
  }

  /** Frees space for a refused request, and resolves to whether that should be repeated. Never rejects. */
  async recall(tenant: string): Promise<boolean> {
    this.#wantedAtMs.set(tenant, performance.now());
    const isRunning = await withTimeout(this.freeIfShort(tenant), WAIT_MS, () => true);
    return isRunning === true || performance.now() - this.freedAtMs(tenant) < RETRY_MS;
  }

  /** Never rejects. */
  freeIfShort(tenant: string): Promise<void> {
    const log = (err: unknown): void => this.#logger.error({ err, tenant }, "freeing the space of silent sessions failed");
    return this.#runs.join(tenant, () => this.#free(this.#tenants.get(tenant)).catch(log));
  }

  async #free(tenant: SessionTenant | undefined): Promise<void> {
    if (tenant === undefined) return;
    // A connection can outlast its host, or its mount is paused. It is closed early only for a request that waits.
    const isWanted = isRecent(this.#wantedAtMs.get(tenant.name));
    const silent = this.#sessions.silentOf(tenant.name).filter(({ isDormant }) => isDormant || isWanted);
    if (silent.length === 0) return;
    const isTenantShort = await isShort(tenant.space, () => tenant.knownUsage());
    for (const session of silent) if (isTenantShort || isRecent(session.grant?.refusedAtMs)) this.#freeChunks(tenant, session);
    const visitors = new Map<SessionNamespace, Session[]>();
    // A session of the previous run may have read in any namespace.
    for (const namespace of tenant.namespaces()) if (namespace.unlinked.hasPreserved) visitors.set(namespace, []);
    for (const session of silent) for (const namespace of tenant.visitedBy(session)) visitors.getOrInsert(namespace, []).push(session);
    const { quotas } = tenant;
    for (const [namespace, sessions] of visitors) {
      if (!isTenantShort && !quotas.isLimited(namespace)) continue;
      await unlessCorrupt(async () => {
        if (isTenantShort || (await isShort(quotas.account(namespace), () => quotas.knownUsage(namespace))))
          await this.#freeFiles(tenant, namespace, sessions);
      });
    }
  }

  #freeChunks({ name, holds }: SessionTenant, session: Session): void {
    this.#giveUpOn(session);
    if (!session.isDormant || !(holds.isReturning(session.id) || Iterator.from(holds.namesOf(session.id)).some(() => true))) return;
    holds.end(session.id, false);
    this.#noteFreed({ tenant: name, session: session.id.toHex() }, "uncommitted chunks");
  }

  /** A session that becomes dormant loses its credit, which a refused request may be waiting for. */
  #giveUpOn(session: Session): void {
    if (session.isDormant) return;
    this.#sessions.giveUpOn(session);
    this.#freedAtMs.set(session.tenant, performance.now());
  }

  async #freeFiles(tenant: SessionTenant, namespace: SessionNamespace, visitors: readonly Session[]): Promise<void> {
    const { name, unlinked } = namespace;
    let files = 0;
    for (const session of visitors) this.#giveUpOn(session);
    for (const session of visitors) {
      const emptied = this.#emptied.getOrInsertComputed(session.state, () => new WeakSet());
      if (!session.namespaces.has(name) || emptied.has(namespace)) continue;
      await this.#sessions.whileDormant(session, async () => {
        files += await unlinked.deleteOrphansOf(session.id);
        emptied.add(namespace);
      });
    }
    // Last, because the node has preserved those orphans on which the session has a lease.
    files += await unlinked.freeKeptFor(({ isDormant }) => isDormant);
    if (files > 0) this.#noteFreed({ tenant: tenant.name, namespace: name }, "deleted open files");
  }

  #noteFreed(fields: { tenant: string; session?: string; namespace?: string }, what: string): void {
    this.#freedAtMs.set(fields.tenant, performance.now());
    this.#logger.info(fields, `space is short: the ${what} of silent sessions were freed`);
  }
}

function isRecent(atMs = Number.NEGATIVE_INFINITY): boolean {
  return performance.now() - atMs < REFUSAL_VALID_MS;
}

async function isShort(space: SessionSpace, usage: () => MaybePromise<{ readonly inodes: number }>): Promise<boolean> {
  if (isRecent(space.refusedAtMs)) return true;
  const { totalBytes, freeBytes } = await space.left(NODE_SESSION_ID);
  if (freeBytes < Math.min(totalBytes * SHORT_PART, SHORT_MAX_BYTES)) return true;
  const freeInodes = await space.freeInodes();
  return freeInodes !== null && freeInodes <= (freeInodes + (await usage()).inodes) * SHORT_PART;
}
