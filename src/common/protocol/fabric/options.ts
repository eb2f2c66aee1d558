/** Partition, quality of service and Slingshot key of a fabric: the same options for mounts, `kiseki serve` and `kiseki transports`. */

/** struct cxi_auth_key of fi_cxi(7). Service IDs are allocated per adapter, so they can differ within one machine. */
export interface CxiAuthKey {
  /** One service ID for all adapters, or one each for cxi0, cxi1, ... */
  readonly services: readonly number[];
  readonly vni: number;
}

/** The settings of a fabric. Each is null if it is not set. */
export interface FabricOptions {
  readonly pkey: number | null;
  readonly serviceLevel: number | null;
  readonly trafficClass: number | null;
  readonly authKey: CxiAuthKey | null;
}

export const NO_FABRIC_OPTIONS: FabricOptions = { pkey: null, serviceLevel: null, trafficClass: null, authKey: null };

/** The fabric options, as entries of MOUNT_OPTIONS. */
export const FABRIC_OPTIONS = [
  {
    name: "fabric_pkey",
    value: "PKEY",
    env: "KISEKI_FABRIC_PKEY",
    description: "InfiniBand partition of the verbs transport, such as 0x8001 (default: that of the IPoIB address, else the port's first)",
  },
  { name: "fabric_sl", value: "N", env: "KISEKI_FABRIC_SL", description: "service level of the verbs transport, 0 to 15 (default: 0)" },
  {
    name: "fabric_tclass",
    value: "N",
    env: "KISEKI_FABRIC_TCLASS",
    description: "traffic class of the verbs transport, 0 to 255; on RoCE, 4 times the DSCP (default: 0)",
  },
  {
    name: "fabric_auth_key",
    value: "SERVICE:VNI",
    env: "KISEKI_FABRIC_AUTH_KEY",
    description: "Slingshot service ID and VNI of the cxi transport (default: chosen by libfabric; in a job, the job's)",
  },
] as const;

export type FabricOptionName = (typeof FABRIC_OPTIONS)[number]["name"];

/** Parses an integer in decimal, or hexadecimal with 0x. */
function integer(text: string, min: number, max: number): number | null {
  const value = /^(\d{1,10}|0x[0-9a-f]{1,8})$/i.test(text) ? Number(text) : Number.NaN;
  return value >= min && value <= max ? value : null;
}

/** The top bit is the membership type; partition 0 is invalid. */
function parsePkey(text: string): number | null {
  const pkey = integer(text, 1, 0xffff);
  return pkey === 0x8000 ? null : pkey;
}

function parseAuthKey(text: string): CxiAuthKey | null {
  const [list = "", vniText = "", ...rest] = text.split(":");
  const services = list.split("/").map((service) => integer(service, 1, 0xffff_ffff));
  const vni = integer(vniText, 1, 0xffff);
  return vni !== null && rest.length === 0 && services.every((service) => service !== null) ? { services, vni } : null;
}

/** Each fabric option has a description of valid values, and a parser that returns null for an invalid one. */
export const FABRIC_VALUES = {
  fabric_pkey: ["a P_Key from 0x0001 to 0xffff, such as 0x8001", parsePkey],
  fabric_sl: ["a service level from 0 to 15", (text: string) => integer(text, 0, 15)],
  fabric_tclass: ["a traffic class from 0 to 255", (text: string) => integer(text, 0, 255)],
  fabric_auth_key: ["SERVICE:VNI, such as 5:100, or 5/7:100 for different services on cxi0 and cxi1", parseAuthKey],
} as const;

interface FabricOptionReader {
  read(name: "fabric_auth_key"): CxiAuthKey | null;
  read(name: Exclude<FabricOptionName, "fabric_auth_key">): number | null;
}

export function readFabricOptions(given: FabricOptionReader): FabricOptions {
  return {
    pkey: given.read("fabric_pkey"),
    serviceLevel: given.read("fabric_sl"),
    trafficClass: given.read("fabric_tclass"),
    authKey: given.read("fabric_auth_key"),
  };
}
