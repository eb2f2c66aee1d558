/** Implements `kiseki tenant grant`. */

import { resolve } from "node:path";
import { type IssuedGrant, issueGrant, signGrant, type WantedGrant } from "#client/admin/issue-grant.ts";
import { withClient } from "#client/assembly/with-client.ts";
import { describeCertificate } from "#common/pki/certificates.ts";
import { issueForTenant, readSigner } from "#common/pki/cluster.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import type { ListedGrant } from "#common/protocol/messages.ts";
import { withIssuer } from "../shared/connect/with-issuer.ts";
import { nodeAddresses, withNodeAndKek } from "../shared/connect/with-node.ts";
import { checkSameTenant, checkTenantName } from "../shared/options/tenant-name.ts";
import { STANDARD_OUTPUT } from "../shared/output/out-file.ts";
import { checkedOut, deliver } from "./credentials-output.ts";
import { checkLabel, lifetimeMsOf, wantedNamespaces } from "./grant-scope-options.ts";
import { describeGrant } from "./grants.ts";
import type { TenantGrantOptions } from "./options.ts";

type Issued = IssuedGrant & Pick<ListedGrant, "issuer">;

/** @throws CommandError, PkiError, CredentialsError, TransportError, NodeError */
export async function grantCommand(name: string, options: TenantGrantOptions): Promise<void> {
  checkTenantName(name);
  checkSameTenant(name, options.tenant);
  checkLabel(options.label);
  const wanted: WantedGrant = {
    namespaces: wantedNamespaces(options),
    label: options.label ?? "",
    lifetimeMs: lifetimeMsOf(options.expires),
    ...(options.snapshots === true && { allowsSnapshots: true }),
  };
  const out = checkedOut(options.out);
  const { file, grant, issuer } = await (options.ca === undefined
    ? asIssuer(name, options, wanted)
    : withCa(resolve(options.ca), name, options, wanted));
  await deliver(file, out, describeGrant(name, { ...grant, issuer, isRevoked: false })[options.json === true ? "json" : "text"]);
  if (out !== STANDARD_OUTPUT && options.json !== true) process.stderr.write(`kiseki: the grant is in ${out}\n`);
}

function asIssuer(tenant: string, options: TenantGrantOptions, wanted: WantedGrant): Promise<Issued> {
  return withIssuer({ ...options, tenant }, async (node, credentials) => {
    const issued = await issueGrant(node, credentials, wanted);
    const { serial, notAfter } = describeCertificate(credentials.cert);
    if (issued.grant.createdMs + wanted.lifetimeMs > notAfter.getTime())
      process.stderr.write(
        "kiseki: warning: the grant is shortened, because it expires with its issuer; create another with: kiseki tenant issuer\n",
      );
    return { ...issued, issuer: serial };
  });
}

async function withCa(pki: string, tenant: string, options: TenantGrantOptions, wanted: WantedGrant): Promise<Issued> {
  const { cluster, ca } = readSigner(pki, tenant);
  const operator = await issueForTenant(pki, tenant);
  const { dataAddr } = options;
  if (dataAddr === undefined) throw usageError(`no storage node is running with ${pki}; start it, or give --data-addr HOST:PORT`);
  const issued = await withNodeAndKek({ ...options, dataAddr, tenant }, (node, master) => {
    if (master.cluster !== cluster)
      throw new CommandError(ExitStatus.failure, `the credentials are for cluster ${master.cluster}, but ${pki} is for cluster ${cluster}`);
    return signGrant(node, master, wanted, ca);
  });
  // Recorded before it can be used: an unlisted grant could not be found and revoked.
  await withClient(nodeAddresses(dataAddr), operator, (node) => node.call("grantRecord", { grant: issued.grant }));
  return issued;
}
