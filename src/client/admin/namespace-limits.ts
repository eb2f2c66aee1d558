/** Reads and changes the limits of a namespace, by its current name. */
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import type { RenamedNamespaces, RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";
import { impliedScope, type QuotaScope } from "#common/protocol/model/volumes.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";

/** Whether this node leaves snapshots out of the namespace's used bytes. `ns`: the original name. */
export function excludesSnapshots({ terms }: Pick<NodeClient, "terms">, ns: string, report: ResponseOf<"namespaceLimit">): boolean {
  return (report.scope ?? impliedScope(ns)) === "live" && terms?.features.includes("live-bytes") === true;
}

/** The field for a request that sets a limit. A node before 0.6.0 takes none. */
export function scopeField({ terms }: Pick<NodeClient, "terms">, scope: QuotaScope | undefined): { scope?: QuotaScope } {
  return scope !== undefined && terms?.features.includes("quota-scopes") === true ? { scope } : {};
}

/** Limits follow a renamed namespace, so they are stored under its original name. @throws CommandError */
export function originalName(tenant: string, name: string, candidates: readonly string[], renamed: RenamedNamespaces | null): string {
  const ns = candidates.find((candidate) => calledNow(renamed, candidate) === name);
  if (ns !== undefined) return ns;
  throw new CommandError(ExitStatus.failure, `tenant ${tenant} has no namespace ${printable(name)}; see: kiseki namespace list`);
}

/**
 * A limit of null is removed, and an undefined one stays. For a change, `node` must be connected as an issuer or as the CA's holder.
 * @throws CommandError, TransportError, NodeError
 */
export async function limitNamespace(
  node: NodeClient,
  tenant: string,
  name: string,
  { bytes, inodes }: Partial<Omit<RequestOf<"namespaceLimit">, "ns">>,
): Promise<ResponseOf<"namespaceLimit">> {
  const { names, renamed } = (await node.call("namespaceList", {})).response;
  return (await node.call("namespaceLimit", { ns: originalName(tenant, name, names, renamed), bytes, inodes })).response;
}
