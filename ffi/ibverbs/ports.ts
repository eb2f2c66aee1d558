/** Selects the RDMA device, port, address (GID) and partition from /sys/class/infiniband. */
import { join } from "node:path";
import { asGid, attribute, entries, interfaceWith, isNear, type Machine, THIS_MACHINE } from "../adapters.ts";

/** Limit on the GID table entries that are read. Tables have 16 to 256. */
const GIDS_MAX = 256;
/** Some devices list this for unused entries. */
const NO_GID = "0000:0000:0000:0000:0000:0000:0000:0000";
/** The top bit of a P_Key marks a full member; the rest names the partition. */
const FULL_MEMBER = 0x8000;
/** An IPoIB hardware address has 20 bytes: flags and queue pair, subnet prefix, port GUID (RFC 4391). */
const IPOIB_ADDRESS = /^[0-9a-f]{24}([0-9a-f]{16})$/;

export interface RdmaPort {
  readonly device: string;
  /** The port's number on its device, counted from 1. */
  readonly port: number;
  /** The index of the address in the port's GID table. */
  readonly gidIndex: number;
  /** The index of the partition in the port's P_Key table. */
  readonly pkeyIndex: number;
  readonly linkLayer: "InfiniBand" | "Ethernet";
  /** The port's rate in Gb/s. 0: unknown. */
  readonly gbps: number;
  /** The adapter is on a NUMA node that this process may run on, or that is unknown. */
  readonly isNear: boolean;
}

/**
 * The active ports, best first: InfiniBand before RoCE, then NUMA-local, then fastest. A RoCE port uses a RoCE v2 GID (v1 is not routable),
 * preferably IPv4. An InfiniBand port uses its first GID.
 * @param source an IP address (RoCE or IPoIB), or a device's name with or without :PORT, that a port must have; null: any
 * @param pkey the partition that an InfiniBand port must be in; null: that of the IPoIB address, else the port's first
 */
export function rdmaPorts(source: string | null, pkey: number | null = null, machine: Machine = THIS_MACHINE): RdmaPort[] {
  const root = join(machine.sys, "class", "infiniband");
  const ipoib = source === null ? null : ipoibOf(source, machine);
  const found: RdmaPort[] = [];
  for (const device of entries(root)) {
    for (const name of entries(join(root, device, "ports"))) {
      const directory = join(root, device, "ports", name);
      if (!attribute(join(directory, "state")).includes("ACTIVE")) continue;
      const linkLayer = attribute(join(directory, "link_layer")) === "InfiniBand" ? "InfiniBand" : "Ethernet";
      const address = source === device || source === `${device}:${name}` ? null : source;
      const gids = gidsOf(directory);
      const gidIndex = linkLayer === "InfiniBand" ? infinibandGid(gids, address, ipoib) : roceGid(gids, address);
      const pkeyIndex = linkLayer === "InfiniBand" ? pkeyIndexOf(directory, pkey ?? ipoib?.pkey ?? null) : 0;
      if (gidIndex === null || pkeyIndex === null) continue;
      const gbps = Number.parseFloat(attribute(join(directory, "rate"))) || 0;
      found.push({ device, port: Number(name), gidIndex, pkeyIndex, linkLayer, gbps, isNear: isNear(join(root, device), machine) });
    }
  }
  return found.sort((a, b) => comparePorts(b, a) || a.device.localeCompare(b.device, "en", { numeric: true }) || a.port - b.port);
}

/** A port's name as `rdmaPorts` takes it: mlx5_0, mlx5_0:2. */
export function portName({ device, port }: Pick<RdmaPort, "device" | "port">): string {
  return port === 1 ? device : `${device}:${port}`;
}

/** Compares two ports. The result is above 0 if `a` is the better one. */
export function comparePorts(a: RdmaPort, b: RdmaPort): number {
  const isInfiniBand = ({ linkLayer }: RdmaPort) => Number(linkLayer === "InfiniBand");
  return isInfiniBand(a) - isInfiniBand(b) || Number(a.isNear) - Number(b.isNear) || a.gbps - b.gbps;
}

interface Ipoib {
  /** The port GUID, as 16 hexadecimal digits. */
  readonly guid: string;
  readonly pkey: number | null;
}

/** The IPoIB interface that has this IP address; null: none. */
function ipoibOf(address: string, machine: Machine): Ipoib | null {
  const name = interfaceWith(address, machine);
  if (name === null) return null;
  const directory = join(machine.sys, "class", "net", name);
  const guid = IPOIB_ADDRESS.exec(attribute(join(directory, "address")).replaceAll(":", ""))?.[1];
  return guid === undefined ? null : { guid, pkey: Number(attribute(join(directory, "pkey"))) || null };
}

interface Gid {
  readonly index: number;
  readonly gid: string;
  readonly type: string;
}

function gidsOf(port: string): Gid[] {
  return entries(join(port, "gids"))
    .slice(0, GIDS_MAX)
    .map((index) => ({
      index: Number(index),
      gid: attribute(join(port, "gids", index)),
      type: attribute(join(port, "gid_attrs", "types", index)),
    }))
    .filter(({ gid }) => gid !== "" && gid !== NO_GID);
}

function infinibandGid(gids: readonly Gid[], address: string | null, ipoib: Ipoib | null): number | null {
  return gids.find(({ gid }) => address === null || (ipoib !== null && gid.replaceAll(":", "").endsWith(ipoib.guid)))?.index ?? null;
}

function roceGid(gids: readonly Gid[], address: string | null): number | null {
  const rank = ({ gid, type }: Gid) => (type === "RoCE v2" ? 2 : 0) + (gid.startsWith("0000:0000:0000:0000:0000:ffff:") ? 1 : 0);
  const fitting = gids.filter(({ gid }) => address === null || gid === asGid(address));
  return fitting.sort((a, b) => rank(b) - rank(a) || a.index - b.index)[0]?.index ?? null;
}

/**
 * The partition's index in the port's P_Key table. Full membership is preferred: two limited members can't reach each other. null: the port
 * is not in the partition.
 */
function pkeyIndexOf(port: string, pkey: number | null): number | null {
  if (pkey === null) return 0;
  const table = entries(join(port, "pkeys"));
  const indexOf = (value: number) => table.find((index) => Number(attribute(join(port, "pkeys", index))) === value);
  const index = indexOf(pkey | FULL_MEMBER) ?? indexOf(pkey & ~FULL_MEMBER);
  return index === undefined ? null : Number(index);
}
