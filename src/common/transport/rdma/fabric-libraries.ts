/**
 * Opens endpoints by the protocol's provider names, through libfabric, ibverbs or plain sockets. Each library is loaded on first use.
 *
 * libfabric's `shm` is not offered, because in 1.17 a process crashes when its peer exits.
 *
 * A node opens all ports that equal its best. Each client port tries the node's port of the same number first. InfiniBand packets carry a
 * GRH if either port requires one, as SR-IOV virtual functions do.
 */
import { isIP } from "node:net";
import { minOf } from "#common/arrays.ts";
import { orDefault } from "#common/or-default.ts";
import { type FabricOptions, NO_FABRIC_OPTIONS } from "#common/protocol/fabric/options.ts";
import { type FabricProvider, libfabricNames } from "#common/protocol/fabric/providers.ts";
import type { FabricDevice, FabricEndpoint, InitiatorEndpoint, TargetEndpoint } from "#ffi/fabric-endpoint.ts";
import { Ibverbs } from "#ffi/ibverbs/ibverbs.ts";
import { comparePorts, portName, rdmaPorts } from "#ffi/ibverbs/ports.ts";
import { RcEndpoint } from "#ffi/ibverbs/rc-endpoint.ts";
import { cxiAdapters, cxiAuthKey } from "#ffi/libfabric/cxi.ts";
import { Libfabric } from "#ffi/libfabric/libfabric.ts";
import { fabricDevices, RdmEndpoint } from "#ffi/libfabric/rdm-endpoint.ts";
import { TcpClientEndpoint } from "../tcp-direct/client-endpoint.ts";
import { TcpNodeEndpoint } from "../tcp-direct/node-endpoint.ts";
import { type FabricRole, libfabricEnvironment } from "./fabric-environment.ts";

/** Limit on the local ports in use. */
const PORTS_MAX = 8;

/** A local address or device for an endpoint. Places with the same order are equally good. */
interface FabricPlace {
  readonly source: string | null;
  readonly order: number;
}

/** libfabric takes addresses and devices (domains) as separate hints. */
function placeOf(source: string | null): { source: string | null; domain: string | null } {
  return source === null || isIP(source) !== 0 ? { source, domain: null } : { source: null, domain: source };
}

/** @throws Error for the name of a device */
function requireIp(source: string | null): string {
  if (source === null || isIP(source) === 0) throw new Error("the fabric interface must be an IP address");
  return source;
}

/** Cached for the process, which loads one libfabric: each query scans all interfaces. */
const installedNames = new Map<FabricProvider, string>();

export class FabricLibraries {
  readonly #role: FabricRole;
  readonly #options: FabricOptions;
  #libfabric: Libfabric | null = null;
  #ibverbs: Ibverbs | null = null;

  constructor(role: FabricRole, options = NO_FABRIC_OPTIONS) {
    this.#role = role;
    this.#options = options;
  }

  #openLibfabric(): Libfabric {
    if (this.#libfabric === null) {
      const lib = new Libfabric();
      lib.setEnvironment(libfabricEnvironment(this.#role, () => this.#largestCompletionQueue()));
      this.#libfabric = lib;
    }
    return this.#libfabric;
  }

  #openIbverbs(): Ibverbs {
    this.#ibverbs ??= new Ibverbs();
    return this.#ibverbs;
  }

  /** The largest completion queue that every local RDMA device can create. null: unknown. */
  #largestCompletionQueue(): number | null {
    const devices = rdmaPorts(null).map(({ device }) => device);
    // After a failure, libfabric can't use the devices either, and reports that itself.
    return orDefault(null, () =>
      devices.length === 0 ? null : minOf(devices.map((device) => this.#openIbverbs().completionQueueMax(device))),
    );
  }

  /**
   * The provider's local places, best first.
   * @param source the configured address or device. null: any @throws Error if there is none
   */
  places(provider: FabricProvider, source: string | null): FabricPlace[] {
    if (provider.library === "ibverbs") return this.#rdmaPlaces(source);
    if (provider.name !== "cxi") return [{ source, order: 0 }];
    const domains = fabricDevices(this.#openLibfabric(), this.#implementation(provider)).map(({ domain }) => domain);
    const adapters = cxiAdapters(domains, source).slice(0, PORTS_MAX);
    if (adapters.length === 0)
      throw new Error(`no Slingshot adapter has the name or address ${source}; available: ${[...new Set(domains)].join(", ")}`);
    return adapters.map(({ name, isNear }) => ({ source: name, order: isNear === adapters[0]?.isNear ? 0 : 1 }));
  }

  #rdmaPlaces(source: string | null): FabricPlace[] {
    const ports = this.#ports(source).slice(0, PORTS_MAX);
    // An address also selects the port's GID or partition, which the port's name does not.
    if (source !== null && isIP(source) !== 0) return [{ source, order: 0 }];
    return ports.map((port) => ({
      // Always include the port: the device's name alone means all its ports.
      source: `${port.device}:${port.port}`,
      order: ports.findIndex((other) => comparePorts(other, port) === 0),
    }));
  }

  /** The usable RDMA ports, of which there is at least one. @throws Error */
  #ports(source: string | null) {
    const { pkey } = this.#options;
    const [first, ...rest] = rdmaPorts(source, pkey);
    if (first !== undefined) return [first, ...rest] as const;
    if (pkey !== null && rdmaPorts(source).length > 0) throw new Error(`no port is a member of partition 0x${pkey.toString(16)}`);
    throw new Error(`no port is up${source === null ? "" : ` with the name or address ${source}`}`);
  }

  /** The provider's name in the installed libfabric; null: it is not there. @throws Error when the library is missing or too old */
  #installedName(provider: FabricProvider): string | null {
    const name =
      installedNames.get(provider) ?? libfabricNames(provider).find((name) => fabricDevices(this.#openLibfabric(), name).length > 0);
    if (name !== undefined) installedNames.set(provider, name);
    return name ?? null;
  }

  /** @throws Error when the library, or the provider, is missing */
  #implementation(provider: FabricProvider): string {
    const name = this.#installedName(provider);
    if (name !== null) return name;
    const missing = `libfabric ${this.#openLibfabric().version} has no provider ${libfabricNames(provider).join(" or ")} that can do RMA here`;
    throw new Error(provider.substitute === undefined ? missing : `${missing}; use libfabric:${provider.substitute} on both sides`);
  }

  /** Loads libfabric, which sets variables and signal handlers, so that Workers need not. A failure is reported by its first use. */
  preload(provider: FabricProvider): void {
    try {
      if (provider.library === "libfabric") this.#openLibfabric();
    } catch {
      // The library is optional.
    }
  }

  /** @throws Error when the library is missing or too old */
  hasProvider(provider: FabricProvider): boolean {
    return this.#installedName(provider) !== null;
  }

  /** A client's endpoint. @throws Error, as openEndpoint does */
  openTarget(provider: FabricProvider, source: string | null): TargetEndpoint {
    if (provider.library !== "libc") return this.openEndpoint(provider, source, 1);
    return new TcpClientEndpoint(source === null ? null : requireIp(source));
  }

  /** A node's endpoint. `port`: where tcp-direct listens, or 0 for any. @throws Error, as openEndpoint does */
  openInitiator(provider: FabricProvider, source: string | null, operations: number, port: number): InitiatorEndpoint {
    return provider.library === "libc" ? new TcpNodeEndpoint(requireIp(source), port) : this.openEndpoint(provider, source, operations);
  }

  /**
   * An endpoint of libfabric or ibverbs.
   * @param source from one of places() @param operations the limit on concurrent operations
   * @throws Error with the reason: the library is missing or too old, there is no such device, or memory cannot be pinned
   */
  openEndpoint(provider: FabricProvider, source: string | null, operations: number): FabricEndpoint {
    const { serviceLevel, trafficClass, authKey } = this.#options;
    if (provider.library === "ibverbs") {
      const [port] = this.#ports(source);
      const quality = { serviceLevel: serviceLevel ?? 0, trafficClass: trafficClass ?? 0 };
      return new RcEndpoint(this.#openIbverbs(), { port, role: this.#role, operations, ...quality });
    }
    const hasKey = provider.name === "cxi" && authKey !== null;
    return new RdmEndpoint(this.#openLibfabric(), {
      provider: this.#implementation(provider),
      ...placeOf(source),
      operations,
      authKey: hasKey ? (adapter) => cxiAuthKey(adapter, authKey.services, authKey.vni) : null,
      readsAfterWrite: provider.lacksDeliveryComplete === true,
    });
  }

  /** The usable devices, if any. @throws Error if the library or the provider is missing */
  devices(provider: FabricProvider, source: string | null): FabricDevice[] {
    if (provider.library === "libc") return [{ provider: provider.name, fabric: "", domain: source === null ? "any" : requireIp(source) }];
    if (provider.library === "libfabric") {
      const { source: address, domain } = placeOf(source);
      const devices = fabricDevices(this.#openLibfabric(), this.#implementation(provider), address);
      return devices.filter((device) => domain === null || device.domain === domain);
    }
    const known = this.#openIbverbs().devices();
    return this.#ports(source)
      .filter(({ device }) => known.includes(device))
      .map((port) => ({ provider: provider.name, fabric: port.linkLayer, domain: portName(port) }));
  }
}
