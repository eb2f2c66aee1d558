/** Implements `kiseki tenant renew` and `passphrase`. */
import { resolve } from "node:path";
import { changePassphrase, readTenantIdentity, renewCredentialsFile } from "#client/crypto/credentials.ts";
import { type IssuedTenant, renewTenant, tenantRecord } from "#common/pki/cluster.ts";
import { issuerOfCertificate } from "#common/pki/issuer-identity.ts";
import { readRevocationTest } from "#common/pki/revoked.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { askNewPassphrase, askPassphrase, passphraseSource, readNewPassphrase, readPassphrase } from "#common/process/passphrase.ts";
import { isLaterCa } from "#common/transport/tls/replaced-ca.ts";
import { dataDirectoryOf } from "../shared/connect/own-node.ts";
import { shareSettings } from "../shared/connect/share-changes.ts";
import { parseDays } from "../shared/options/days.ts";
import { checkTenantName, requireCluster, requireTenant } from "../shared/options/tenant-name.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { TenantPassphraseOptions, TenantRenewOptions } from "./options.ts";

/** @throws CommandError, CredentialsError */
export async function renewTenantCommand(name: string, options: TenantRenewOptions): Promise<void> {
  checkTenantName(name);
  const days = parseDays(options.days);
  const path = resolve(options.credentials);
  const before = await readTenantIdentity(path);
  requireTenant(path, before, name);
  if (issuerOfCertificate(before.cert) !== null && options.fromIssuer !== true) {
    const remedy = "replace it with kiseki tenant issuer, or give --from-issuer to turn it into the tenant's own credentials";
    throw new CommandError(ExitStatus.failure, `${path}: this is an issuer's file; ${remedy}`);
  }
  const issued = await renewTenant(resolve(options.ca), name, days);
  requireCluster(path, before, issued.cluster);
  await installCertificate(resolve(options.ca), issued, path);
  if (isLaterCa(before.ca, issued.ca))
    process.stderr.write(
      `kiseki: warning: ${options.ca} has a CA that was replaced; renew with the present pki directory, or after a restore run kiseki certificate replace-ca\n`,
    );
  const { serial, expires, earlier = [] } = tenantRecord(resolve(options.ca), name);
  process.stdout.write(`kiseki: ${path}: renewed, serial ${serial}, expires ${expires.slice(0, 10)}\n`);
  const isRevoked = readRevocationTest(resolve(options.ca));
  for (const old of earlier.filter((one) => one.issuer === undefined && !isRevoked(name, one.serial))) {
    process.stdout.write(
      `kiseki: serial ${old.serial} stays valid until ${old.expires.slice(0, 10)}; to revoke it: kiseki tenant revoke ${name} --serial ${old.serial}\n`,
    );
  }
}

/** Records the certificate, so that it is listed before it can be used, and writes it into the credentials file at `path`. */
export async function installCertificate(pki: string, issued: IssuedTenant, path: string): Promise<void> {
  issued.record();
  const directory = dataDirectoryOf(pki);
  if (directory !== null) await shareSettings(directory);
  await renewCredentialsFile(path, issued);
}

/** @throws CommandError, CredentialsError */
export async function passphraseCommand(file: string, options: TenantPassphraseOptions): Promise<void> {
  const path = resolve(file);
  const source = passphraseSource(options.passphraseFile, options.passphraseCommand);
  const newSource = passphraseSource(options.newPassphraseFile, options.newPassphraseCommand, "--new-passphrase");
  if (options.remove === true && newSource !== null) {
    throw new UsageError(`give either --remove or --new-passphrase-${"file" in newSource ? "file" : "command"}`);
  }
  const before = async (): Promise<Buffer> => (source === null ? askPassphrase(`Passphrase of ${path}: `) : readPassphrase(source));
  const after = (): Buffer => (newSource === null ? askNewPassphrase("New passphrase: ") : readNewPassphrase(newSource));
  await changePassphrase(path, before, options.remove === true ? null : after);
  process.stdout.write(`kiseki: ${path}: ${options.remove === true ? "passphrase removed" : "passphrase changed"}\n`);
}
