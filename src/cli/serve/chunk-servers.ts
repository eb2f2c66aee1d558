/** The number and the ports of a node's chunk servers, from --chunk-servers and --chunk-server-port. */

import { usageError } from "#common/process/failure.ts";
import type { MachineSize } from "#common/process/system/machine-size.ts";
import { parseAddress } from "#common/protocol/address.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { ChildServerOptions } from "#node/serving/child-servers/child-servers.ts";
import type { ServeOptions } from "./options.ts";

const SERVERS_MAX = 256;
const DEFAULT_SERVERS_MAX = 16;
/** Up to this many CPUs, the node's own threads keep the CPUs busy. */
const ONE_PROCESS_CPUS_MAX = 4;
/** A server has a main thread, and one for the object store. */
const CPUS_PER_SERVER = 2;
/** A busy server takes about a third of this. The rest is for the node's metadata and the page cache. */
const MEMORY_PER_SERVER_BYTES = 2_048 * MIB;
/**
 * Each port of a node has a block of ports for its servers, so that nodes on adjacent ports do not collide. The blocks end below the
 * kernel's ephemeral ports.
 */
const FIRST_BLOCK = 10_000;
const BLOCK_PORTS = 40;
const BLOCKS = 500;
const PORT_MAX = 65_535;

export interface NodePorts {
  /** The port to which clients connect. 0: any. */
  readonly node: number;
  /** All ports on which the node's own process listens. */
  readonly own: readonly number[];
  readonly hasTcpDirect: boolean;
}

export function defaultServerCount({ cpus, memoryBytes }: MachineSize): number {
  const count = Math.floor(Math.min(DEFAULT_SERVERS_MAX, cpus / CPUS_PER_SERVER, memoryBytes / MEMORY_PER_SERVER_BYTES));
  // A single server would only move the work.
  return cpus <= ONE_PROCESS_CPUS_MAX || count < 2 ? 0 : count;
}

/** @throws CommandError */
export function serverPortsOf(
  { chunkServers, chunkServerPort }: Pick<ServeOptions, "chunkServers" | "chunkServerPort">,
  { node, own, hasTcpDirect }: NodePorts,
  machine: () => MachineSize,
): Required<Pick<ChildServerOptions, "ports" | "tcpDirectPorts" | "isRequired">> {
  if (chunkServers !== undefined && !(/^\d+$/.test(chunkServers) && Number(chunkServers) <= SERVERS_MAX))
    throw usageError(`--chunk-servers ${chunkServers}: expected a number from 0 to ${SERVERS_MAX}`);
  const count = chunkServers === undefined ? defaultServerCount(machine()) : Number(chunkServers);
  const isRequired = (chunkServers ?? chunkServerPort) !== undefined;
  const defaultFirst = node === 0 ? 0 : FIRST_BLOCK + BLOCK_PORTS * (node % BLOCKS);
  const first = chunkServerPort === undefined ? defaultFirst : parseAddress(`host:${chunkServerPort}`)?.port;
  if (first === undefined) throw usageError(`--chunk-server-port ${chunkServerPort}: expected a port from 1 to ${PORT_MAX}`);
  const all = Array.from({ length: (hasTcpDirect ? 2 : 1) * count }, (_, i) => (first === 0 ? 0 : first + i));
  const range = `the chunk servers need the ports ${first} to ${all.at(-1)}`;
  if (all.some((port) => port > PORT_MAX)) throw usageError(`${range}; give a lower --chunk-server-port`);
  const clash = all.find((port) => port !== 0 && own.includes(port));
  if (isRequired && clash !== undefined) throw usageError(`${range}, and the node itself has ${clash}; give another --chunk-server-port`);
  const free = all.map((port) => (own.includes(port) ? 0 : port));
  return { ports: free.slice(0, count), tcpDirectPorts: free.slice(count), isRequired };
}
