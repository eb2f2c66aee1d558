/**
 * Connects the allowances that this node holds (held-allowance.ts) with those that it gives as an owner (renew-allowance.ts).
 *
 * Allowances take at most half of a quota's free space, and `df` does not show them. When less than about 16 MiB for each node is free, the
 * owner takes the uploads itself.
 * A write that needs the space of an allowance waits until it is recalled. If its node is dead, that takes as long as its lease; if the
 * owner cannot reach it, up to 25 s.
 */

import { discard } from "#common/discard.ts";
import { urisOfScope } from "#common/pki/grant-scope.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { AllowanceRenewal, RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import type { Member } from "#node/cluster/member.ts";
import { HeldAllowance } from "#node/space/held-allowance.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { ChunkClient } from "./chunk-authority.ts";
import { type RenewalParts, renewAllowance } from "./renew-allowance.ts";

interface AllowanceParts extends RenewalParts {
  readonly member: Pick<Member, "lease" | "nodes" | "peers">;
  /** The tenant, or undefined if this node is not its owner. */
  owned(tenant: string): Tenant | undefined;
}

export class NodeAllowances {
  readonly #parts: AllowanceParts;
  /** The allowances that this node holds, by #keyOf. */
  readonly #held = new Map<string, HeldAllowance>();
  #isStopped = false;

  constructor(parts: AllowanceParts) {
    this.#parts = parts;
  }

  #keyOf(tenant: string, serial: string): string {
    return `${tenant} ${serial} ${this.#parts.member.nodes.routeOf(tenant).epoch}`;
  }

  /** The client's allowance, or null while this node is cut off from etcd: the owner then takes its allowances back without asking. */
  of({ tenant, grant }: ChunkClient): HeldAllowance | null {
    const { lease, nodes, peers } = this.#parts.member;
    if (this.#isStopped || lease.remainingMs <= 0) return null;
    const serial = grant?.serial ?? "";
    const key = this.#keyOf(tenant, serial);
    const known = this.#held.get(key);
    if (known !== undefined) return known;
    const sender = { tenant, grant: grant && { serial, expiresAtMs: grant.expiresAtMs, uris: urisOfScope(grant.scope) } };
    const isCurrent = (): boolean => !this.#isStopped && this.#keyOf(tenant, serial) === key;
    const held = new HeldAllowance({
      isCurrent,
      leaseId: () => lease.id,
      forget: () => void this.#held.delete(key),
      renew: async (request) => {
        if (!isCurrent()) throw new NodeError("not_found", `tenant ${tenant} has another owner`);
        const { owner } = nodes.routeOf(tenant);
        const renewal = { ...sender, ...request, holder: nodes.address };
        return await (owner === null ? this.renew(renewal) : peers.call(owner, "allowanceRenew", renewal));
      },
    });
    this.#held.set(key, held);
    return held;
  }

  /** Returns an allowance that this node holds to the tenant's owner. @throws NodeError "not_found" */
  async giveBack({ tenant, serial }: RequestOf<"allowanceRecall">): Promise<void> {
    if ((await this.#held.get(this.#keyOf(tenant, serial))?.giveBack()) === false)
      throw new NodeError("not_found", `this node cannot report its uploads to the owner of tenant ${tenant}`);
  }

  /** Renews a node's allowance for a tenant that this node owns. @throws NodeError */
  async renew(request: AllowanceRenewal): Promise<ResponseOf<"allowanceRenew">> {
    const { member, owned } = this.#parts;
    const tenant = owned(request.tenant);
    if (tenant === undefined) throw new NodeError("not_found", `this node does not own tenant ${request.tenant}`);
    const { holder } = request;
    const recalled = { tenant: tenant.name, serial: request.grant?.serial ?? "" };
    const recall = (): Promise<boolean> => this.#recall(holder, recalled);
    return await renewAllowance(this.#parts, tenant, request, { nodes: member.nodes.count, recall });
  }

  async #recall(holder: string, request: RequestOf<"allowanceRecall">): Promise<boolean> {
    const { nodes, peers } = this.#parts.member;
    const isHere = holder === nodes.address;
    try {
      await (isHere ? this.giveBack(request) : peers.call(holder, "allowanceRecall", request));
      return true;
    } catch (error) {
      discard(error);
      return this.#isStopped || !(isHere || nodes.addresses.includes(holder));
    }
  }

  stop(): void {
    this.#isStopped = true;
  }
}
