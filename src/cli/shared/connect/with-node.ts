/** Connects to a running node with a tenant's credentials for the duration of one command. */

import { withMigrateCommand } from "#client/assembly/migrate-command.ts";
import { findAndUnlock } from "#client/assembly/open-credentials.ts";
import { withClient } from "#client/assembly/with-client.ts";
import { type Credentials, requireMaster } from "#client/crypto/credentials.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { passphraseSource } from "#common/process/passphrase.ts";
import { formatAddress } from "#common/protocol/address.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { NodeOptions } from "../options/node-options.ts";
import { checkTenantName } from "../options/tenant-name.ts";
import { UsageError } from "../usage-error.ts";

/** @throws CommandError, CredentialsError, TransportError, and the errors of `work` */
export async function withNode<T>(options: NodeOptions, work: (client: NodeClient, tenant: string) => Promise<T>): Promise<T> {
  return await withCredentials(options, (client, credentials) => {
    // Only the TLS identity is needed here.
    credentials.kek.fill(0);
    return work(client, credentials.tenant);
  });
}

type Work<T> = (client: NodeClient, credentials: Credentials) => Promise<T>;

/** Like withNode, for work that needs the tenant's KEK, and so refuses a grant. The KEK is zeroed afterwards. */
export async function withNodeAndKek<T>(options: NodeOptions, work: Work<T>): Promise<T> {
  return await withCredentials(options, work, requireMaster);
}

/** Like withNodeAndKek, but it accepts a grant unless `check` throws. */
export async function withCredentials<T>(
  options: NodeOptions,
  work: Work<T>,
  check?: (path: string, credentials: Credentials) => void,
): Promise<T> {
  if (options.tenant !== undefined) checkTenantName(options.tenant);
  const addrs = nodeAddresses(options.dataAddr);
  const { credentials: credentialsPath = null, credentialsCommand = null, tenant = null } = options;
  if (credentialsPath === null && credentialsCommand === null && tenant === null) {
    throw new UsageError("give --credentials FILE, or --tenant NAME to use that tenant's default credentials file");
  }
  const passphrase = passphraseSource(options.passphraseFile, options.passphraseCommand);
  const { path, credentials } = await findAndUnlock({ credentialsPath, credentialsCommand, tenant, passphrase });
  check?.(path, credentials);
  if (options.tenant !== undefined && options.tenant !== credentials.tenant) {
    credentials.kek.fill(0);
    throw new CommandError(
      ExitStatus.notAuthorized,
      `${path}: the credentials are for tenant ${credentials.tenant}, not ${options.tenant}`,
    );
  }
  const tls = { ca: credentials.ca, cert: credentials.cert, key: credentials.key };
  try {
    return await withClient(addrs, tls, (client) => work(client, credentials));
  } catch (error) {
    throw withMigrateCommand(error, {
      addrs,
      tenant: credentials.tenant,
      credentialsPath,
      credentialsCommand,
      passphrase,
    });
  } finally {
    credentials.kek.fill(0);
  }
}

/** Parses --data-addr. @throws CommandError */
export function nodeAddresses(text: string): string[] {
  const addresses = parseAddresses(text);
  if (addresses !== null) return addresses.map(formatAddress);
  throw usageError(`--data-addr ${text}: expected HOST:PORT[,HOST:PORT], with ports from 1 to 65535`);
}
