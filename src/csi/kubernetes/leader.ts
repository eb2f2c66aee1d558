/**
 * Leader election on a Lease, with the timing of Kubernetes's own controllers. No clocks are compared: a Lease has expired when it has not
 * changed for its duration. A process that was frozen can act once more as the leader, so election saves work and guarantees nothing.
 */

import { pause } from "#common/async/pause.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { isConflict, type KubernetesApi } from "./api.ts";
import { type KubernetesObject, pathOf } from "./objects.ts";

const LEASE_SECONDS = 15;
/** A leader that has not renewed for this long stops, before another can start. */
const RENEW_DEADLINE_MS = 10_000;
const RETRY_MS = 2_000;

interface Lease extends KubernetesObject {
  readonly spec?: { readonly holderIdentity?: string; readonly leaseDurationSeconds?: number };
}

export class Election {
  readonly #api: KubernetesApi;
  readonly #name: string;
  readonly #identity: string;
  readonly #log: Logger;
  #seen = { version: "", atMs: 0 };
  /** Aborted when the leadership ends. */
  #term: AbortController | null = null;

  /** A restarted process with the same `identity` leads again at once. */
  constructor(api: KubernetesApi, name: string, identity: string, log: Logger) {
    this.#api = api;
    this.#name = name;
    this.#identity = identity;
    this.#log = log;
  }

  get isLeader(): boolean {
    return this.#term?.signal.aborted === false;
  }

  /** Calls `lead` at the start of each term. After `stop` it ends the term and releases the Lease. Never rejects. */
  async run(lead: (termEnd: AbortSignal) => void, stop: AbortSignal): Promise<void> {
    let deadline: Timer | undefined;
    for (; !stop.aborted; await pause(RETRY_MS, stop)) {
      const isHeld = await this.#acquire().catch((error: unknown) => {
        if (!isConflict(error)) this.#log.warn({}, `leader election: ${messageOf(error)}`);
        return null;
      });
      if (isHeld === false) this.#endTerm();
      if (isHeld !== true) continue;
      clearTimeout(deadline);
      deadline = setTimeout(() => this.#endTerm(), RENEW_DEADLINE_MS);
      if (this.isLeader) continue;
      this.#log.info({ identity: this.#identity }, "this controller is the leader");
      this.#term = new AbortController();
      lead(AbortSignal.any([this.#term.signal, stop]));
    }
    clearTimeout(deadline);
    if (!this.isLeader) return;
    this.#endTerm();
    // If the release fails, the Lease expires.
    await this.#release().catch(() => undefined);
  }

  #endTerm(): void {
    if (this.isLeader) this.#log.info({ identity: this.#identity }, "this controller is no longer the leader");
    this.#term?.abort();
  }

  get #path(): string {
    return pathOf("leases", { namespace: this.#api.namespace, name: this.#name });
  }

  /** Acquires or renews the lease. Returns false if another process holds it. */
  async #acquire(): Promise<boolean> {
    const lease = await this.#api.get<Lease>(this.#path);
    // The API wants microseconds.
    const renewTime = new Date().toISOString().replace("Z", "000Z");
    const spec = { holderIdentity: this.#identity, leaseDurationSeconds: LEASE_SECONDS, renewTime };
    if (lease === null) {
      await this.#api.create(pathOf("leases", { namespace: this.#api.namespace }), { metadata: { name: this.#name }, spec });
      return true;
    }
    const { resourceVersion: version } = lease.metadata;
    if (version !== this.#seen.version) this.#seen = { version, atMs: performance.now() };
    const { holderIdentity = "", leaseDurationSeconds = 0 } = lease.spec ?? {};
    const hasExpired = performance.now() - this.#seen.atMs > leaseDurationSeconds * 1_000;
    if (holderIdentity !== "" && holderIdentity !== this.#identity && !hasExpired) return false;
    await this.#api.replace(this.#path, { ...lease, spec });
    return true;
  }

  async #release(): Promise<void> {
    const lease = await this.#api.get<Lease>(this.#path);
    if (lease?.spec?.holderIdentity === this.#identity) await this.#api.replace(this.#path, { ...lease, spec: {} });
  }
}
