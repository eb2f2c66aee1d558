/** Connects to a running node as an operator: a holder of its certificate authority. */
import { resolve } from "node:path";
import { withClient } from "#client/assembly/with-client.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { issueForTenant, listTenants } from "#common/pki/cluster.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { formatAddress } from "#common/protocol/address.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";

/**
 * Issues a certificate that exists only in this command's memory. Every certificate names a tenant, so it picks any that is not shredded.
 * @throws CommandError, TransportError, NodeError
 */
export async function asOperator<T>(ca: string, dataAddr: string, work: (client: NodeClient) => Promise<T>): Promise<T> {
  const addresses = parseAddresses(dataAddr);
  if (addresses === null) throw usageError(`--data-addr ${dataAddr}: expected HOST:PORT[,HOST:PORT]`);
  const directory = resolve(ca);
  const tls = await issueForAny(directory);
  return await withClient(addresses.map(formatAddress), tls, work);
}

async function issueForAny(directory: string) {
  const tenant = listTenants(directory).find(({ shredded }) => shredded === undefined)?.tenant;
  if (tenant === undefined)
    throw new CommandError(ExitStatus.failure, `${directory}: this CA has no tenant yet; create one with kiseki tenant create`);
  return await issueForTenant(directory, tenant);
}
