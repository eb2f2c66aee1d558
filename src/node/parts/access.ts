/** A node's access control: grants, revocations and the audit log. */

import { hostname } from "node:os";
import { AuditLog } from "#node/access/audit-log.ts";
import { GrantRegistry } from "#node/access/grant-registry.ts";
import { Grants } from "#node/access/grants.ts";
import { ProvenTime } from "#node/access/proven-time.ts";
import { RevocationCheck } from "#node/access/revocation-check.ts";
import type { NodeStorage, StorageNodeOptions } from "#node/node-storage.ts";
import type { TenantsPart } from "./tenants.ts";

export class AccessPart {
  readonly audit: AuditLog;
  readonly revocationCheck: RevocationCheck;
  readonly grants: Grants;
  readonly grantRegistry: GrantRegistry;
  readonly #version: string;
  #trustedCa: string;

  constructor({ version, logger }: StorageNodeOptions, storage: NodeStorage, { sessions }: TenantsPart) {
    const { directory, tls, revoked, records, member } = storage;
    this.#version = version;
    this.#trustedCa = tls.ca;
    this.audit = new AuditLog(directory.audit, (err) => logger.error({ err }, "the audit log cannot be written: its lines are lost"));
    this.revocationCheck = new RevocationCheck(revoked, records);
    const { audit, revocationCheck } = this;
    this.grants = new Grants({ revoked, revocationCheck, sessions, trustedCa: () => this.#trustedCa, audit, logger });
    this.grantRegistry = new GrantRegistry({ records, revoked, shared: member.grants, time: new ProvenTime(directory.provenTime), logger });
  }

  /** Records the node's start in the audit log, which is flushed for the last time when `stopping` aborts. */
  start(stopping: AbortSignal): void {
    this.audit.start(stopping);
    const who = { role: "local", uid: process.getuid?.() ?? 0 } as const;
    this.audit.write({ who, from: hostname(), action: "kiseki serve", details: { version: this.#version }, outcome: "ok" });
  }

  trustCa(ca: string): void {
    this.#trustedCa = ca;
  }
}
