/** Implements `kiseki tenant issuer`. */
import { resolve } from "node:path";
import { issuerFile, readForCopy } from "#client/crypto/credentials.ts";
import { describeCertificate } from "#common/pki/certificates.ts";
import { createIssuer } from "#common/pki/issuers.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { dataDirectoryOf } from "../shared/connect/own-node.ts";
import { shareSettings } from "../shared/connect/share-changes.ts";
import { checkTenantName, requireCluster, requireTenant } from "../shared/options/tenant-name.ts";
import { STANDARD_OUTPUT } from "../shared/output/out-file.ts";
import { checkedOut, deliver } from "./credentials-output.ts";
import { checkLabel, lifetimeMsOf } from "./grant-scope-options.ts";
import type { TenantIssuerOptions } from "./options.ts";

/** @throws CommandError, CredentialsError */
export async function createIssuerCommand(name: string, options: TenantIssuerOptions): Promise<void> {
  checkTenantName(name);
  checkLabel(options.label);
  const lifetimeMs = lifetimeMsOf(options.expires);
  const out = checkedOut(options.out);
  const [pki, path, label] = [resolve(options.ca), resolve(options.credentials), options.label ?? ""];
  const master = await readForCopy(path);
  requireTenant(path, master, name);
  const issued = await createIssuer(pki, name, label, lifetimeMs);
  requireCluster(path, master, issued.cluster);
  const directory = dataDirectoryOf(pki);
  if (directory === null)
    throw new CommandError(
      ExitStatus.failure,
      `${pki} is in no node's data directory, so no node would list the issuer; run this on a node's host`,
    );
  issued.record();
  await shareSettings(directory);

  const { serial, notAfter } = describeCertificate(issued.cert);
  const expires = notAfter.toISOString();
  const json = JSON.stringify({ tenant: name, serial, label, expires });
  const text = `kiseki: issuer of tenant ${name}${out === STANDARD_OUTPUT ? "" : ` in ${out}`}, serial ${serial}, expires ${expires.slice(0, 10)}`;
  const note = master.sealedKek === undefined ? "" : `; it has the passphrase of ${path}`;
  await deliver(issuerFile(master, issued), out, `${options.json === true ? json : text + note}\n`);
}
