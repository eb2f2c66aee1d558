/** Connects to a node for commands that take an issuer's credentials in place of --ca. */
import type { Credentials } from "#client/crypto/credentials.ts";
import { issuerOfCertificate } from "#common/pki/issuer-identity.ts";
import { usageError } from "#common/process/failure.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { NodeOptions } from "../options/node-options.ts";
import { UsageError } from "../usage-error.ts";
import { withCredentials } from "./with-node.ts";

/** @throws CommandError */
function requireIssuer(path: string, { cert }: Pick<Credentials, "cert">): void {
  if (issuerOfCertificate(cert) === null)
    throw usageError(`${path}: not an issuer's credentials; give a file from kiseki tenant issuer, or add --ca DIR or --data-dir DIR`);
}

/** Like withNodeAndKek, but only for an issuer. */
export async function withIssuer<T>(
  options: Partial<NodeOptions>,
  work: (client: NodeClient, credentials: Credentials) => Promise<T>,
): Promise<T> {
  const { dataAddr } = options;
  if (dataAddr === undefined)
    throw new UsageError("give --data-dir DIR, --ca DIR, or --data-addr HOST:PORT with an issuer's file as --credentials");
  return await withCredentials({ ...options, dataAddr }, work, requireIssuer);
}
