/** Reads network adapters' NUMA locality and IP addresses from sysfs. */
import { readdirSync, readFileSync } from "node:fs";
import { isIP } from "node:net";
import { networkInterfaces } from "node:os";
import { join } from "node:path";

/** Limit on one range of a CPU list. */
const CPUS_MAX = 65_536;

/** The sources of the machine's description. Tests substitute their own. */
export interface Machine {
  readonly sys: string;
  /** /proc/PID/status of this process. */
  readonly status: string;
  readonly interfaces: () => Record<string, readonly { readonly address: string }[] | undefined>;
}

export const THIS_MACHINE: Machine = { sys: "/sys", status: "/proc/self/status", interfaces: networkInterfaces };

/** Whether the adapter is on a NUMA node that this process may run on. True where that is unknown. @param adapter its directory below /sys/class */
export function isNear(adapter: string, machine: Machine): boolean {
  const own = ownNumaNodes(machine);
  const node = Number.parseInt(attribute(join(adapter, "device", "numa_node")), 10);
  // A node of -1 means that the adapter has no NUMA affinity.
  return own.size === 0 || !(node >= 0) || own.has(node);
}

function ownNumaNodes({ sys, status }: Machine): Set<number> {
  const allowed = cpuList(/^Cpus_allowed_list:\s*(\S+)/m.exec(attribute(status))?.[1] ?? "");
  const nodes = new Set<number>();
  const directory = join(sys, "devices", "system", "node");
  for (const name of entries(directory)) {
    const node = /^node(\d+)$/.exec(name)?.[1];
    if (node === undefined) continue;
    for (const cpu of cpuList(attribute(join(directory, name, "cpulist")))) if (allowed.has(cpu)) nodes.add(Number(node));
  }
  return nodes;
}

/** Parses the kernel's list format: 0-3,8. */
function cpuList(text: string): Set<number> {
  const cpus = new Set<number>();
  // A memory-only node (HBM, CXL) has an empty list.
  for (const part of text.split(",").filter((part) => part !== "")) {
    const [first = Number.NaN, last = first] = part.split("-").map(Number);
    for (let cpu = first; cpu <= Math.min(last, first + CPUS_MAX); cpu++) cpus.add(cpu);
  }
  return cpus;
}

/** The interface that carries an IP address; for a bond, its active member. null: none does. */
export function interfaceWith(address: string, machine: Machine): string | null {
  if (isIP(address) === 0) return null;
  const wanted = asGid(address);
  const [label] = Object.entries(machine.interfaces()).find(([, all]) => all?.some((one) => asGid(one.address) === wanted)) ?? [];
  // ib0:1 is a further address of ib0.
  const name = label?.split(":")[0];
  if (name === undefined) return null;
  return attribute(join(machine.sys, "class", "net", name, "bonding", "active_slave")) || name;
}

/** An IP address as a GID is written: eight groups of four digits. IPv4 is mapped (::ffff:a.b.c.d). */
export function asGid(address: string): string {
  if (isIP(address) === 4) {
    const hex = address.split(".").map((part) => Number(part).toString(16).padStart(2, "0"));
    return `0000:0000:0000:0000:0000:ffff:${hex[0]}${hex[1]}:${hex[2]}${hex[3]}`;
  }
  const [head = "", tail] = address.split("::");
  const groups = (part: string) => (part === "" ? [] : part.split(":"));
  const left = groups(head);
  const right = groups(tail ?? "");
  const middle = tail === undefined ? [] : Array.from({ length: Math.max(0, 8 - left.length - right.length) }, () => "0");
  return [...left, ...middle, ...right].map((group) => group.toLowerCase().padStart(4, "0")).join(":");
}

/** The names in a directory, in numeric order. Empty if the directory is missing. */
export function entries(directory: string): string[] {
  try {
    return readdirSync(directory).sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
  } catch {
    return [];
  }
}

/** The text of a sysfs file. Empty if it can't be read: unused entries of a GID table return EINVAL. */
export function attribute(file: string): string {
  try {
    return readFileSync(file, "utf8").trim();
  } catch {
    return "";
  }
}
