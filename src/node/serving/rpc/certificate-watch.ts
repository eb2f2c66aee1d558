/** Periodic checks: ends the use of revoked certificates and expired grants, and renews the node's own certificate. */
import { hostname } from "node:os";
import type { Logger } from "#common/log.ts";
import { renewNode } from "#common/pki/cluster.ts";
import type { RevokedList } from "#common/pki/revoked.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import type { GrantRegistry } from "#node/access/grant-registry.ts";
import type { Grants } from "#node/access/grants.ts";
import type { Sessions } from "#node/coherence/sessions/sessions.ts";
import type { NodeListener } from "./listener.ts";

/** A revocation takes effect within this time. */
const REVOKED_CHECK_MS = 1_000;
/** Interval of the renewal check. The node's certificate lasts for years, but the clock may have been wrong. */
const RENEWAL_CHECK_MS = 3_600_000;
const PRUNE_MS = 3_600_000;

export class CertificateWatch {
  readonly #pkiDirectory: string;
  readonly #revoked: RevokedList;
  readonly #listener: NodeListener;
  readonly #grants: Grants;
  readonly #sessions: Sessions;
  readonly #registry: GrantRegistry;
  readonly #useIdentity: (tls: TlsIdentity) => Promise<void>;
  readonly #logger: Logger;
  #loggedProblem: string | null = null;

  constructor(
    pkiDirectory: string,
    revoked: RevokedList,
    listener: NodeListener,
    node: { grants: Grants; grantRegistry: GrantRegistry; sessions: Sessions; useIdentity(tls: TlsIdentity): Promise<void> },
    logger: Logger,
  ) {
    this.#grants = node.grants;
    this.#sessions = node.sessions;
    this.#registry = node.grantRegistry;
    this.#useIdentity = (tls) => node.useIdentity(tls);
    this.#pkiDirectory = pkiDirectory;
    this.#revoked = revoked;
    this.#listener = listener;
    this.#logger = logger;
  }

  start(stopping: AbortSignal, renewalCheckMs: number = RENEWAL_CHECK_MS): void {
    const revoked = setInterval(() => this.#checkRevoked(), REVOKED_CHECK_MS);
    const renewal = setInterval(() => void this.#renewCertificate(), renewalCheckMs);
    const pruning = setInterval(() => void this.#registry.prune(), PRUNE_MS);
    void this.#registry.prune();
    for (const timer of [revoked, renewal, pruning]) {
      timer.unref();
      stopping.addEventListener("abort", () => clearInterval(timer));
    }
  }

  #checkRevoked(): void {
    this.#revoked.refresh();
    const { problem } = this.#revoked;
    if (problem !== null && problem !== this.#loggedProblem) this.#logger.error({}, problem);
    this.#loggedProblem = problem;
    this.#listener.enforceRevocations();
    this.#listener.closeEndedGrants();
    this.#grants.endSessions();
    this.#sessions.endAbandonedUploads((grant) => this.#grants.ending(grant) !== null);
  }

  /** Renews the node's certificate near its expiry or after a clock correction. Existing connections stay open. */
  async #renewCertificate(): Promise<void> {
    try {
      const tls = await renewNode(this.#pkiDirectory, hostname());
      if (tls === null) return;
      await this.#useIdentity(tls);
      this.#logger.info({}, "the node's certificate was renewed");
    } catch (error) {
      this.#logger.error({ err: error }, "the node's certificate could not be renewed; retrying in an hour");
    }
  }
}
