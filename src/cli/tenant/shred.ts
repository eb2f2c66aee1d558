/** Implements `kiseki tenant shred`. */

import { resolve } from "node:path";
import { withClient } from "#client/assembly/with-client.ts";
import { readTenantIdentity } from "#client/crypto/credentials.ts";
import { findCredentials } from "#common/config/credentials-path.ts";
import { issueForTenant, recordShredded } from "#common/pki/cluster.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { isOfOtherSite } from "../shared/connect/compare-sites.ts";
import { nodeAddresses } from "../shared/connect/with-node.ts";
import { checkSameTenant, checkTenantName, requireTenant } from "../shared/options/tenant-name.ts";
import { confirmName } from "../shared/output/confirm-name.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { TenantShredOptions } from "./options.ts";
import { repeatShred } from "./repeat-shred.ts";

/**
 * @param isTyped whether an option is on the command line. The credentials or CA must be, because a default could destroy a tenant by
 * accident.
 * @throws CommandError, CredentialsError, TransportError, NodeError
 */
export async function shredTenantCommand(
  name: string,
  options: TenantShredOptions,
  isTyped: (option: keyof TenantShredOptions) => boolean,
): Promise<void> {
  checkTenantName(name);
  checkSameTenant(name, options.tenant);
  if (isTyped("ca") ? isTyped("credentials") : !isTyped("credentials") && !isTyped("tenant")) {
    throw new UsageError("give either --ca DIR or --data-dir DIR of a storage node, or --credentials FILE of the tenant");
  }
  const addrs = nodeAddresses(options.dataAddr);
  const tls = await identityOf(name, options);
  if (options.yes !== true) {
    confirmName(name, {
      warning: `This destroys the keys of tenant ${name}: all its data is lost permanently.\nType the tenant's name: `,
      noTerminal: `this destroys all data of tenant ${name}, and there is no terminal to ask on: use --yes`,
      refusal: "the name does not match: nothing was destroyed",
    });
  }
  const ownPki = options.ca === undefined || (await isOfOtherSite(options.ca, addrs)) ? null : resolve(options.ca);
  const keys = await shred(addrs, tls).catch(withOwnRemedy);
  if (ownPki !== null) recordShredded(ownPki, name);
  if (keys === null) {
    // A node refuses the tenant as soon as the keys are deleted, so its refusal does not prove that their remains are overwritten.
    const rest = (await repeatShred(addrs, tls).catch(withOwnRemedy))
      ? "its data can no longer be decrypted"
      : "if that command failed, its error says what was left to do";
    process.stdout.write(`kiseki: tenant ${name} was shredded before; ${rest}\n`);
    return;
  }
  const destroyed = keys === 0 ? "it had no key yet" : keys === 1 ? "its key is destroyed" : `its ${keys} keys are destroyed`;
  process.stdout.write(`kiseki: tenant ${name} is shredded: ${destroyed}, and its data can no longer be decrypted\n`);
}

/** A node names the remedy of a failed shred, so the general advice for an I/O error would mislead. */
function withOwnRemedy(error: unknown): never {
  throw error instanceof NodeError && error.code === "io" ? new CommandError(ExitStatus.failure, error.message, { cause: error }) : error;
}

async function identityOf(name: string, options: TenantShredOptions): Promise<TlsIdentity> {
  if (options.ca !== undefined) return await issueForTenant(resolve(options.ca), name);
  const credentials = options.credentials ?? findCredentials(name);
  const identity = await readTenantIdentity(credentials);
  requireTenant(credentials, identity, name);
  return identity;
}

/** Returns the number of destroyed keys, or null if the tenant was already shredded. */
async function shred(addrs: string[], tls: TlsIdentity, role: "meta" | "data" = "meta"): Promise<number | null> {
  let wasSent = false;
  const send = async (client: NodeClient): Promise<number> => {
    wasSent = true;
    return (await client.call("keyShred", {})).response.keys;
  };
  try {
    return await withClient(addrs, tls, send, undefined, role);
  } catch (error) {
    // This also happens if the response to this command's own request was lost with the connection.
    if (error instanceof NodeError && error.code === "key_revoked") return null;
    // A full disk may have no space for a session, since its last reserve is kept for the shred itself. A data connection needs none.
    // A failure of the request itself must be reported: the keys' remains may not be overwritten yet.
    if (error instanceof NodeError && error.code === "no_space" && role === "meta" && !wasSent) return await shred(addrs, tls, "data");
    throw error;
  }
}
