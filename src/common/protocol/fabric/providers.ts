/**
 * The fabric providers (libfabric's, ibverbs and tcp-direct): their option names, order of preference and quirks. RdmEndpoint reads the properties
 * that a provider reports itself, such as memory registration, from fi_info.
 *
 * shm is omitted: with libfabric 1.17, the exit of one process crashes its peer with a segmentation fault in the library.
 */
import { isIP } from "node:net";

export interface FabricProvider {
  /** The name in the protocol. For libfabric's providers it matches fi_info(7). */
  readonly name: string;
  /** The provider's name in later versions of libfabric. Options accept both; the protocol keeps the first. */
  readonly laterName?: string;
  /** The provider that a node opens instead where its libfabric has this one under neither name. */
  readonly substitute?: string;
  readonly library: "libfabric" | "ibverbs" | "libc";
  /** The provider's name in `-o transport=`, or null if it has none. libfabric:NAME names any provider. */
  readonly option: string | null;
  /** Selected by default if the machine has the device. */
  readonly isAutomatic: boolean;
  /** A directory of the kernel that has an entry for each device; null: needs none. */
  readonly devices: string | null;
  /** The address to bind without --fabric-interface. "connection": that of the TLS connection; "any": the best device. */
  readonly address: "connection" | "any";
  /** An endpoint is polled for this long after its last use, before it is closed. */
  readonly settleMs: number;
  /** Whether the provider accepts FI_DELIVERY_COMPLETE, but completes a write before the bytes are in the peer's memory. */
  readonly lacksDeliveryComplete?: boolean;
}

/** The fabric for sites without RDMA: a plain TCP connection (src/common/transport/tcp-direct). */
export const TCP_DIRECT = "tcp-direct";

/** The fabric providers, best first. */
export const FABRIC_PROVIDERS: readonly FabricProvider[] = [
  {
    name: "cxi",
    library: "libfabric",
    option: "cxi",
    isAutomatic: true,
    devices: "/sys/class/cxi",
    address: "any",
    settleMs: 0,
  },
  {
    // InfiniBand and RoCE through our own queue pairs, without libfabric.
    name: "verbs",
    library: "ibverbs",
    option: "verbs",
    isAutomatic: true,
    devices: "/sys/class/infiniband",
    address: "any",
    settleMs: 0,
  },
  {
    name: "verbs;ofi_rxm",
    library: "libfabric",
    option: null,
    isAutomatic: true,
    devices: "/sys/class/infiniband",
    address: "connection",
    // libfabric 1.17 crashes if an endpoint is closed while it is still connecting. It advances connections every 10 ms.
    settleMs: 100,
    lacksDeliveryComplete: true,
  },
  {
    // libfabric 1.16 and 1.17 call it net. In 1.18 it replaced tcp, which until then had no FI_EP_RDM of its own.
    name: "net",
    laterName: "tcp",
    substitute: "tcp;ofi_rxm",
    library: "libfabric",
    option: null,
    isAutomatic: false,
    devices: null,
    address: "connection",
    settleMs: 0,
  },
  {
    name: "tcp;ofi_rxm",
    library: "libfabric",
    option: null,
    isAutomatic: false,
    devices: null,
    address: "connection",
    settleMs: 100,
  },
  {
    name: TCP_DIRECT,
    library: "libc",
    option: TCP_DIRECT,
    isAutomatic: false,
    devices: null,
    address: "connection",
    settleMs: 0,
  },
];

/** The transports to try. "auto": providers that have a device here; "tcp": no fabric; otherwise the providers to use, best first. */
export type TransportChoice = "auto" | "tcp" | readonly string[];

/** The address to bind an endpoint to. @param named --fabric-interface @param connection the local TLS address, or null if unknown */
export function sourceOf({ address }: FabricProvider, named: string | null, connection: string | null): string | null {
  return named ?? (address === "connection" ? connection : null);
}

export const INTERFACE_EXPECTED = "an IP address of this machine, or a device's name, such as mlx5_0";

/** Validates --fabric-interface: an IP address, or a device name from /sys/class/infiniband or libfabric, with an optional :PORT. */
export function isFabricInterface(text: string): boolean {
  return isIP(text) !== 0 || /^[A-Za-z][\w.-]{0,62}(:\d{1,3})?$/.test(text);
}

export function libfabricNames({ name, laterName }: FabricProvider): string[] {
  return laterName === undefined ? [name] : [name, laterName];
}

/** The provider's names in `-o transport=`. */
export function transportWords(provider: FabricProvider): string[] {
  return provider.option === null ? libfabricNames(provider).map((name) => LIBFABRIC_PREFIX + name) : [provider.option];
}

const LIBFABRIC_PREFIX = "libfabric:";
const LIBFABRIC_PROVIDERS = FABRIC_PROVIDERS.filter(({ library }) => library === "libfabric").flatMap(libfabricNames);
export const TRANSPORT_EXPECTED = `auto, tcp, cxi, verbs or libfabric:PROVIDER, with ${LIBFABRIC_PROVIDERS.join(", ")} for PROVIDER, or ${TCP_DIRECT}`;

/** A word of `-o transport=` and `--transports`: the provider's name; null: none. */
function providerOf(word: string): string | null {
  const isLong = (provider: FabricProvider) =>
    provider.library === "libfabric" && libfabricNames(provider).some((name) => LIBFABRIC_PREFIX + name === word);
  return FABRIC_PROVIDERS.find((provider) => provider.option === word || isLong(provider))?.name ?? null;
}

/** Parses a comma-separated list; null if it is invalid. tcp is always available, and may be listed with others. */
export function parseTransports(text: string): TransportChoice | null {
  if (text === "auto" || text === "tcp") return text;
  const words = text
    .split(",")
    .map((word) => word.trim())
    .filter((word) => word !== "tcp");
  if (words.length === 0 || new Set(words).size < words.length) return null;
  const providers = words.map(providerOf);
  const known = providers.filter((provider) => provider !== null);
  return known.length === providers.length ? [...new Set(known)] : null;
}

/** The providers to try, best first. `hasDevices`: whether a directory of the kernel has entries. */
export function providersOf(choice: TransportChoice, hasDevices: (directory: string) => boolean): FabricProvider[] {
  if (choice === "tcp") return [];
  if (choice === "auto")
    return FABRIC_PROVIDERS.filter(({ isAutomatic, devices }) => isAutomatic && devices !== null && hasDevices(devices));
  return choice.flatMap((name) => fabricProvider(name) ?? []);
}

export function fabricProvider(name: string): FabricProvider | null {
  return FABRIC_PROVIDERS.find((provider) => provider.name === name) ?? null;
}
