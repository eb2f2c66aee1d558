/** The fabrics that `kiseki serve` opens, from --transports and the options of fabrics. */
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import { type CommandError, usageError } from "#common/process/failure.ts";
import { hasDevices } from "#common/process/system/kernel-devices.ts";
import { parseAddress } from "#common/protocol/address.ts";
import { parseTransports, providersOf, sourceOf, TCP_DIRECT, TRANSPORT_EXPECTED } from "#common/protocol/fabric/providers.ts";
import type { ProviderStart } from "#node/serving/fabric/messages.ts";
import { fabricOptionsOf } from "../shared/options/fabric-flags.ts";
import { fabricInterfaceOf } from "../shared/options/fabric-interface.ts";
import type { ServeOptions } from "./options.ts";

/** The fabrics to open, each at the address that clients can reach. `host` and `tlsPort`: those of --listen. @throws CommandError */
export async function fabricsOf(options: ServeOptions, host: string, tlsPort: number): Promise<ProviderStart[]> {
  const { transports } = options;
  const choice = parseTransports(transports.toLowerCase());
  if (choice === null) throw usageError(`--transports ${transports}: expected ${TRANSPORT_EXPECTED}`);
  const named = fabricInterfaceOf(options);
  const fabricOptions = fabricOptionsOf(options);
  const providers = providersOf(choice, hasDevices);
  const hasTcpDirect = providers.some(({ name }) => name === TCP_DIRECT);
  const port = tcpDirectPortOf(options, hasTcpDirect, tlsPort);
  const listening = isIP(host) === 0 || /^[0.:]+$/.test(host) ? null : host;
  // tcp-direct must not listen on more interfaces than TLS does.
  const tcpSource = hasTcpDirect ? (named ?? (await addressOf(host))) : null;
  return providers.map((provider) =>
    provider.name === TCP_DIRECT
      ? { name: provider.name, source: tcpSource, port }
      : { name: provider.name, source: sourceOf(provider, named, listening), options: fabricOptions },
  );
}

/** The host's IP address, or null if the name is unknown. The TLS listener then reports that. */
async function addressOf(host: string): Promise<string | null> {
  return isIP(host) === 0 ? ((await lookup(host).catch(() => null))?.address ?? null) : host;
}

/** The port for tcp-direct, or 0 for any free port. @throws CommandError */
function tcpDirectPortOf({ tcpDirectPort }: ServeOptions, isOffered: boolean, tlsPort: number): number {
  if (tcpDirectPort === undefined) return 0;
  const refusal = (text: string): CommandError => usageError(`--tcp-direct-port ${tcpDirectPort}: ${text}`);
  const port = parseAddress(`host:${tcpDirectPort}`)?.port;
  if (port === undefined) throw refusal("expected a port from 1 to 65535");
  if (port === tlsPort) throw refusal("--listen has that port; choose another");
  if (!isOffered) throw refusal(`the node does not offer that transport; add --transports ${TCP_DIRECT}`);
  return port;
}
