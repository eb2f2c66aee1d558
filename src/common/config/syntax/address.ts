/** A list of addresses, as --data-addr takes it. */
import { type Address, parseAddress } from "#common/protocol/address.ts";

/** The port that `kiseki serve` listens on unless told otherwise. */
const PORT_DEFAULT = 9100;
/** The start of a host name or an IP address. It tells a mistyped path or URL from a host. */
const HOST = /^(?:\[|[A-Za-z0-9][\w.-]*(?::|$))/;

/** Parses a comma-separated list such as "node1:9100,10.0.0.1,[fd00::1]:9100". Returns null if any entry is invalid. */
export function parseAddresses(text: string): Address[] | null {
  const entries = text.split(",").map((entry) => entry.trim());
  const addresses = entries.map((entry) => (HOST.test(entry) ? parseAddress(entry, PORT_DEFAULT) : null));
  return addresses.every((address) => address !== null) ? addresses : null;
}
