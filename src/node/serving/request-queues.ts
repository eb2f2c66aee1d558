/**
 * Chooses the namespace whose time pays for a request. A snapshot counts for its namespace. A request that names no namespace, such as a
 * chunk's transfer, counts for the one that its client used last. So does one for a namespace that does not exist or is not granted.
 */
import type { GrantScope } from "#common/pki/grant-scope.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import type { TenantQueue } from "#common/transport/rpc-server/fair-scheduler.ts";
import type { RequestQueues } from "#common/transport/rpc-server/frame-server.ts";
import type { NamespaceQueue } from "#common/transport/rpc-server/namespace-queues.ts";

const lastUsed = new WeakMap<object, NamespaceQueue>();

/** The namespace or snapshot that a request is about, if any. */
export function addressIn(request: object): string | null {
  return "ns" in request && typeof request.ns === "string" ? request.ns : null;
}

/** `client` is the connection's session, or the connection itself if it has none. `scope` is the scope of its grant. */
export function requestQueues(tenant: TenantQueue, client: object, scope?: Pick<GrantScope, "namespaces">): RequestQueues {
  const { namespaces } = tenant;
  const granted = scope && new Set(scope.namespaces.map(({ ns }) => ns));
  const [firstGranted = ""] = granted ?? [];
  return {
    tenant,
    queueOf: (op, request) => {
      // The heartbeats of idle mounts must not make their namespaces look busy.
      if (op === "ping") return namespaces.common;
      // A report asks for the limits of every namespace, and must not get a share for each.
      const address = op === "namespaceLimit" ? null : addressIn(request);
      const ns = namespaceOf(address ?? "");
      const named = granted?.has(ns) === false ? undefined : namespaces.find(ns);
      if (named !== undefined) lastUsed.set(client, named);
      return named ?? lastUsed.get(client) ?? namespaces.find(firstGranted) ?? namespaces.common;
    },
  };
}
