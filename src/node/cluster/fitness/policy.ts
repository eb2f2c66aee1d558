/** The rules by which the nodes' health reports decide who is cut off, and who is a better owner. */
import { accusersOf, type ClusterHealth, type NodeHealth } from "../state/node-health.ts";

/** Whether more than half of the other reporting nodes get no response from `node`. */
function isOutvoted(health: ClusterHealth, node: string): boolean {
  return 2 * accusersOf(health, node).length > health.size - Number(health.has(node));
}

/** Whether the node serves clients, and none of its clients looks for it at an accuser. A handover would then only strand them. */
function hasAllItsClients(health: ClusterHealth, node: string): boolean {
  const isWantedAt = (name: string): boolean => health.get(name)?.wantedOwners.includes(node) === true;
  return isWantedAt(node) && !accusersOf(health, node).some(isWantedAt);
}

/** Whether the node is on the losing side of a network fault. In a tie, as between two nodes, the side that clients still reach wins. */
export function isIsolated(health: ClusterHealth, node: string): boolean {
  if (!isOutvoted(health, node) || hasAllItsClients(health, node)) return false;
  const hasClients = (name: string): boolean => health.get(name)?.hasClients === true;
  return accusersOf(health, node).some((accuser) => !isOutvoted(health, accuser) || (hasClients(accuser) && !hasClients(node)));
}

export type Condition = Pick<NodeHealth, "faults" | "symptoms">;

/**
 * Whether a tenant gains by moving from a node with `faults` to `other`. That node must have no further fault, so no tenant moves in a
 * cycle. It must also show no sign of one of the faults, because nodes notice a common fault, and its end, at different times.
 */
export function isImprovement(faults: readonly string[], other: Condition): boolean {
  if (!other.faults.every((fault) => faults.includes(fault))) return false;
  return faults.some((fault) => !other.faults.includes(fault) && !other.symptoms.includes(fault));
}
