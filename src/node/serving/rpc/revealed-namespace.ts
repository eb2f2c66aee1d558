/** In a cluster, a response waits until etcd has the entries that it can reveal. A request that is not listed here waits for all. */
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import type { ClientOpName } from "#common/transport/rpc-server/frame-server.ts";
import { addressIn } from "../request-queues.ts";

/** The success of these requests depends on no namespace but the one that they name. Usage and chunks span namespaces. */
const WITHIN_NAMESPACE: ReadonlySet<ClientOpName> = new Set<ClientOpName>([
  ...(["ping", "get", "inode", "lookup", "list", "range", "commit", "sync", "leaseRelease", "fileHold", "fileRelease"] as const),
  ...(["queueJoin", "queueFetch", "queueKeep", "queueLeave", "lock", "lockReturn"] as const),
  ...(["rangeLease", "rangeGlimpse", "rangeFlush", "rangeRelease", "writeFate"] as const),
]);

/** The only namespace whose entries the request's success can reveal: "" for none, and null for all. */
export function revealedNamespace(op: ClientOpName, request: object): string | null {
  const hasReceipts = "receipts" in request && request.receipts !== undefined;
  return WITHIN_NAMESPACE.has(op) && !hasReceipts ? namespaceOf(addressIn(request) ?? "") : null;
}
