/**
 * Keeps a grant from taking the space of other namespaces. Credit of the tenant and uploads name no namespace, so no namespace's quota
 * covers them. If each namespace that the grant writes has a limit on bytes, their sum over all its sessions is bounded instead.
 * The allowances of chunk servers (./allowances.ts) count too: a request that needs their part waits for their return.
 * An upload within a session's credit is never refused, because its mount has accepted the writes.
 */
import { NodeError } from "#common/protocol/errors.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { Grant } from "#node/coherence/sessions/grant.ts";
import { CHUNK_CHARGE_MIN_BYTES } from "#node/metadata/tables/chunk-charges.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import type { SpaceNamespace } from "./space-namespaces.ts";
import type { SpaceTenant } from "./space-tenant.ts";

/** A mount reserves about 2 % more of the tenant's space than of a namespace's. */
const OVERHEAD_PART = 1 / 16;
/** A dirty file needs some 200 KiB of the tenant's credit, whatever its size. No credit is granted ahead from half of this. */
const CREDIT_SLACK_BYTES = 64 * MIB;
/** The slack for uploads without credit, such as the data that a flush copies. */
const UPLOAD_SLACK_BYTES = 32 * MIB;
/** Credit beyond a session's need is limited to this share of the rest. */
const CREDIT_AHEAD_PART = 1 / 8;

/** The bound for one request. Call a method in the same turn of the event loop as the change that it allows. */
export class GrantSpace {
  readonly #grant: Grant;
  readonly #tenant: SpaceTenant;
  readonly #session: Uint8Array;
  readonly #writable: readonly SpaceNamespace[];
  #boundBytes = Number.POSITIVE_INFINITY;

  private constructor(grant: Grant, tenant: SpaceTenant, session: Uint8Array, writable: readonly SpaceNamespace[]) {
    this.#grant = grant;
    this.#tenant = tenant;
    this.#session = session;
    this.#writable = writable;
  }

  /** There is no bound if one of `writable` has no limit on bytes. @throws NodeError */
  static async of(grant: Grant, tenant: SpaceTenant, session: Uint8Array, writable: readonly SpaceNamespace[]): Promise<GrantSpace> {
    const space = new GrantSpace(grant, tenant, session, writable);
    await space.#measure();
    return space;
  }

  async #measure(): Promise<void> {
    const { quotas } = this.#tenant;
    let leftBytes = 0;
    if (this.#writable.some((namespace) => quotas.limits(namespace).bytes === undefined)) leftBytes = Number.POSITIVE_INFINITY;
    else for (const namespace of this.#writable) leftBytes += (await unlessCorrupt(() => quotas.committableBytes(namespace))) ?? 0;
    this.#boundBytes = leftBytes * (1 + OVERHEAD_PART) + CREDIT_SLACK_BYTES;
  }

  get #allowedBytes(): number {
    return this.#tenant.space.allowances.bytesOf(this.#grant.serial);
  }

  /** Commits go on meanwhile, so the bound is measured again. */
  async #recallAllowances(): Promise<void> {
    await this.#tenant.space.allowances.recall(this.#grant.serial);
    await this.#measure();
  }

  /** The part of the bound from which allowances can be given. */
  unreservedBytes(): number {
    return this.#boundBytes === Number.POSITIVE_INFINITY ? this.#boundBytes : this.#freeBytes() - CREDIT_SLACK_BYTES;
  }

  /** The free bytes, which are negative if a quota has shrunk. */
  #freeBytes(): number {
    const { writers } = this.#grant;
    let freeBytes = this.#boundBytes;
    for (const [key, session] of writers) {
      const bytes = this.#tenant.space.credits.of(session) + this.#tenant.holds.chargedBytes(session);
      // A session that is still connected gets its credit back if an upload or a commit fails.
      if (bytes === 0 && !this.#tenant.space.credits.has(session)) writers.delete(key);
      freeBytes -= bytes;
    }
    writers.set(this.#session.toHex(), this.#session);
    return freeBytes;
  }

  /** The most that the session's credit may grow by, if it needs `neededBytes` more. After a promise, ask again. */
  creditFor(neededBytes: number): number | Promise<void> {
    if (this.#boundBytes === Number.POSITIVE_INFINITY) return this.#boundBytes;
    const freeBytes = this.#freeBytes() - this.#allowedBytes;
    if (neededBytes > Math.max(0, freeBytes) && this.#allowedBytes > 0) return this.#recallAllowances();
    if (neededBytes > Math.max(0, freeBytes)) this.#noteRefusal(neededBytes);
    const aheadBytes = (freeBytes - CREDIT_SLACK_BYTES / 2) * CREDIT_AHEAD_PART;
    return Math.floor(Math.max(0, Math.min(freeBytes, Math.max(neededBytes, aheadBytes))));
  }

  /** The uploads of the grant's silent sessions give way, unless the request is too large even without them. */
  #noteRefusal(neededBytes: number): void {
    const ownBytes = this.#tenant.space.credits.of(this.#session) + this.#tenant.holds.chargedBytes(this.#session);
    if (ownBytes + neededBytes <= this.#boundBytes) this.#grant.refusedAtMs = performance.now();
  }

  /** See UploadBound. Counts an upload until its hold ends. @throws NodeError "over_quota" */
  admit(id: Uint8Array, bytes: number, isNew: boolean, isAllowed = false): Promise<void> | null {
    const { holds, space } = this.#tenant;
    const session = this.#session;
    const charge = Math.max(bytes, CHUNK_CHARGE_MIN_BYTES);
    // Concurrent uploads of one id can differ in size, and any of them may be the one that is stored.
    const added = charge - holds.chargeOf(session, id);
    if (added <= 0) return null;
    if (this.#boundBytes !== Number.POSITIVE_INFINITY) {
      const credit = space.credits.of(session);
      const allowedBytes = isAllowed ? 0 : this.#allowedBytes;
      if (added > credit && added - credit > this.#freeBytes() - allowedBytes + UPLOAD_SLACK_BYTES) {
        if (allowedBytes > 0) return this.#recallAllowances();
        this.#noteRefusal(added - credit);
        throw new NodeError("over_quota", "the grant's uncommitted uploads exceed the quotas of its namespaces");
      }
      // A hold keeps an existing chunk from garbage collection, so it uses credit like a new one.
      const unreserved = isNew ? charge - bytes : added;
      if (unreserved > 0 && credit > 0) space.credits.set(session, Math.max(0, credit - unreserved));
    }
    holds.charge(session, id, charge, this.#grant);
    return null;
  }
}
