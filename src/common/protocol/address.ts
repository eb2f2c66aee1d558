/** An address is HOST:PORT, with IPv6 addresses in brackets: "[::1]:9100". */

export interface Address {
  readonly host: string;
  readonly port: number;
}

const PORT_MAX = 65_535;

/** Returns null for invalid input. Without `defaultPort`, the port is required. */
export function parseAddress(text: string, defaultPort?: number): Address | null {
  const match = /^(?:\[([\w:.]+(?:%[\w.-]+)?)\]|([^\s:[\]]+))(?::(\d{1,5}))?$/.exec(text);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3] ?? defaultPort);
  return host !== undefined && port >= 1 && port <= PORT_MAX ? { host, port } : null;
}

/** @throws RangeError if `text` is not HOST:PORT */
export function requireAddress(text: string): Address {
  const address = parseAddress(text);
  if (address === null) throw new RangeError(`address: "${text}", expected HOST:PORT`);
  return address;
}

export function formatAddress({ host, port }: Address): string {
  return `${host.includes(":") ? `[${host}]` : host}:${port}`;
}
