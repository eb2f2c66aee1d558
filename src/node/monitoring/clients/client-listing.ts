/** Lists the clients of this node, or of another, in pages. Other requests run between two pages, however many clients there are. */

import { partitionPoint } from "#common/arrays.ts";
import { SharedRuns } from "#common/async/shared-runs.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { CLIENTS_PAGE_MAX } from "#common/protocol/messages/clients.ts";
import type { ClientLoad, RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import type { ClientSource } from "#common/protocol/model/client-loads.ts";
import type { Member } from "#node/cluster/member.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import type { Sessions } from "#node/coherence/sessions/sessions.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { TrafficReports } from "./traffic-reports.ts";

/** A node that hangs must not hold up the listing. Its traffic counts when it arrives. */
const GATHER_WAIT_MS = 1_500;
/** Connecting to a node that hangs takes longer than the dashboard's browser waits. */
const RELAY_WAIT_MS = 3_000;
/** A page ends early once its clients have this many namespaces, which bounds its time. */
const PAGE_NAMESPACES_MAX = 4 * CLIENTS_PAGE_MAX;

interface ListingParts {
  readonly sessions: Pick<Sessions, "all" | "find">;
  readonly tenants: ReadonlyMap<string, Tenant>;
  readonly member: Pick<Member, "nodes" | "peers">;
  readonly traffic: TrafficReports;
  /** Resolves when the chunk servers in child processes have handed in their traffic. */
  readonly refreshServers: () => Promise<void>;
}

export class ClientListing implements ClientSource {
  readonly #parts: ListingParts;
  readonly #gathers = new SharedRuns<null, unknown>();
  /** The sessions at the newest first page. Collecting them again for each page would take quadratic time. */
  #listed: WeakRef<Session[]> | null = null;

  constructor(parts: ListingParts) {
    this.#parts = parts;
    parts.member.peers.serveClients({
      flush: () => this.#flush(),
      charge: (sums) => parts.traffic.charge(sums),
      page: (after) => this.pageOf(null, after),
    });
  }

  get #otherNodes(): string[] {
    return this.#parts.member.nodes.addresses.slice(1);
  }

  async #flush(): Promise<void> {
    await this.#parts.refreshServers();
    await this.#parts.traffic.flush();
  }

  async gather(): Promise<ResponseOf<"trafficGather">> {
    const nodes = this.#otherNodes;
    const ask = (node: string): Promise<unknown> => this.#parts.member.peers.call(node, "trafficGather", {}).catch(discard);
    await this.#gathers.join(null, () => withTimeout(Promise.all([this.#flush().catch(discard), ...nodes.map(ask)]), GATHER_WAIT_MS));
    return { nodes };
  }

  /** A page of all tenants. @throws NodeError "not_found" if another node does not supply it */
  async page({ node, after }: RequestOf<"clientPage">): Promise<ResponseOf<"clientPage">> {
    if (node === "") return this.pageOf(null, after);
    if (!this.#otherNodes.includes(node)) throw new NodeError("not_found", "it is not a live node of this cluster");
    try {
      const relayed = this.#parts.member.peers.call(node, "clientPage", { all: true, node: "", after });
      return await withTimeout(relayed, RELAY_WAIT_MS, () => Promise.reject(new Error("timeout")));
    } catch (error) {
      discard(error);
      // The other node's own code, such as "shutting_down", would make the client leave this node.
      throw new NodeError("not_found", error instanceof NodeError ? error.message : "it does not respond");
    }
  }

  /** A page of this node. A null `tenant` selects all tenants. */
  pageOf(tenant: string | null, after: number): ResponseOf<"clientPage"> {
    const clients: ClientLoad[] = [];
    let namespaces = 0;
    const all = (after === 0 ? null : this.#listed?.deref()) ?? this.#parts.sessions.all;
    this.#listed = new WeakRef(all);
    for (let at = partitionPoint(all.length, (index) => (all[index] as Session).ordinal <= after); at < all.length; at++) {
      const session = all[at] as Session;
      if (session.ended || session.about.kind === "command" || (tenant !== null && session.tenant !== tenant)) continue;
      const client = this.#describe(session);
      namespaces += client.parts.length + client.info.namespaces.length;
      if (clients.push(client) === CLIENTS_PAGE_MAX || namespaces >= PAGE_NAMESPACES_MAX) return { clients, next: session.ordinal };
    }
    return { clients, next: 0 };
  }

  #describe(session: Session): ClientLoad {
    const { sessions, tenants } = this.#parts;
    const tenant = tenants.get(session.tenant);
    const nameOf = (ns: string): string => tenant?.currentName(ns) ?? ns;
    const { total, parts, activeAtMs } = session.load;
    const info = session.describe();
    info.namespaces = info.namespaces.map(nameOf);
    return {
      info,
      label: session.identity.label,
      threadUs: Math.round(total.threadMs * 1_000),
      idleMs: Math.floor(performance.now() - activeAtMs),
      parts: parts.map(([ns, { requests, receivedBytes, sentBytes, threadMs }]) => ({
        namespace: nameOf(ns),
        requests,
        receivedBytes,
        sentBytes,
        threadUs: Math.round(threadMs * 1_000),
      })),
      lockWaits: (tenant?.locks.waitsOf(session) ?? []).flatMap(({ ns, ino, holderId }) => {
        const holder = sessions.find(holderId)?.identity;
        return holder === undefined ? [] : { namespace: nameOf(ns), ino, holder };
      }),
    };
  }
}
