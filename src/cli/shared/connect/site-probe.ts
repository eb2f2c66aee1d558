/** Asks addresses which site they serve. The question opens no session, so it leaves no line in an audit log. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { messageOf } from "#common/message-of.ts";
import { issueForTenant, listTenants } from "#common/pki/cluster.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { VERSION } from "#common/version.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import type { SiteIdentity } from "#node/maintenance/control-client.ts";
import { RESPONSE_TIMEOUT_MS } from "./node-address.ts";

/** Once an address has named its site, the others get this long. A machine that is switched off must not delay every command by more. */
const STRAGGLER_TIMEOUT_MS = 2_000;

export type Probed = { readonly address: string } & (
  | /** A node with the directory's CA. `identity` is null if it serves none of the directory's tenants at present. */
  { readonly kind: "node"; readonly identity: SiteIdentity | null }
  /** "foreign": the peer does not have the directory's CA. */
  | { readonly kind: "foreign" | "silent"; readonly reason: string }
);

/** Every certificate names a tenant. Those with data come first, because a node sets up a tenant at its first contact. @throws PkiError */
function tenantsToProbeWith(directory: DataDirectory): string[] {
  const rank = ({ tenant, shredded }: { tenant: string; shredded?: string | undefined }): number =>
    shredded !== undefined ? 2 : existsSync(join(directory.tenants, tenant)) ? 0 : 1;
  return listTenants(directory.pki)
    .sort((a, b) => rank(a) - rank(b))
    .map(({ tenant }) => tenant);
}

/** @throws TransportError, NodeError */
async function greet(address: string, tls: TlsIdentity, role: "chunks" | "data", stop: AbortSignal): Promise<SiteIdentity> {
  if (stop.aborted) throw new TransportError("timeout", `${address} does not respond`);
  const client = new NodeClient({
    addrs: [address],
    tls,
    role,
    sessionId: crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES)),
    clientVersion: VERSION,
    requestTimeoutMs: RESPONSE_TIMEOUT_MS,
    connectTimeoutMs: RESPONSE_TIMEOUT_MS,
  });
  const abandon = (): void => client.abandon();
  stop.addEventListener("abort", abandon);
  try {
    const { store, members } = await client.connect();
    return { instance: store.instance.toHex(), startId: store.startId.toHex(), members };
  } finally {
    stop.removeEventListener("abort", abandon);
    await client.close();
  }
}

/** Any member of a cluster responds to a chunk connection, even while the tenant has no owner. A single node accepts none. */
export function identify(address: string, tls: TlsIdentity, stop: AbortSignal): Promise<SiteIdentity> {
  return greet(address, tls, "chunks", stop).catch((error: unknown) => {
    if (error instanceof NodeError && error.code !== "key_revoked") return greet(address, tls, "data", stop);
    throw error;
  });
}

async function probe(address: string, pki: string, tenants: readonly string[], stop: AbortSignal): Promise<Probed> {
  for (const tenant of tenants) {
    const tls = await issueForTenant(pki, tenant);
    try {
      return { address, kind: "node", identity: await identify(address, tls, stop) };
    } catch (error) {
      // The other site may have shredded this tenant.
      if (error instanceof NodeError && error.code === "key_revoked") continue;
      if (!(error instanceof TransportError) || error.kind === "not_authorized" || error.kind === "version") break;
      return { address, kind: error.kind === "tls" ? "foreign" : "silent", reason: messageOf(error) };
    }
  }
  return { address, kind: "node", identity: null };
}

/** Returns a result for each address, in their order. @throws PkiError */
export async function probeAddresses(directory: DataDirectory, addresses: readonly string[]): Promise<Probed[]> {
  const tenants = tenantsToProbeWith(directory);
  const stop = new AbortController();
  let timer: ReturnType<typeof setTimeout> | undefined;
  const probeOne = async (address: string): Promise<Probed> => {
    const probed = await probe(address, directory.pki, tenants, stop.signal);
    if (probed.kind === "node" && probed.identity !== null) timer ??= setTimeout(() => stop.abort(), STRAGGLER_TIMEOUT_MS);
    return probed;
  };
  return await Promise.all(addresses.map(probeOne)).finally(() => clearTimeout(timer));
}
