/** Implements `kiseki tenant create` and `list`. They work on the pki directory, and need no running node. */
import { resolve } from "node:path";
import { makeCredentials } from "#client/crypto/credentials.ts";
import { createTenant, listTenants } from "#common/pki/cluster.ts";
import { readRevocationTest } from "#common/pki/revoked.ts";
import { askNewPassphrase, passphraseSource, readNewPassphrase } from "#common/process/passphrase.ts";
import { dataDirectoryOf } from "../shared/connect/own-node.ts";
import { shareSettings } from "../shared/connect/share-changes.ts";
import { parseDays } from "../shared/options/days.ts";
import { checkTenantName } from "../shared/options/tenant-name.ts";
import { nameOfOut, reportOut } from "../shared/output/out-file.ts";
import { checkedOut, writeCredentials } from "./credentials-output.ts";
import type { TenantCreateOptions } from "./options.ts";

function choosePassphrase(options: TenantCreateOptions): Buffer | undefined {
  const source = passphraseSource(options.passphraseFile, options.passphraseCommand);
  if (source !== null) return readNewPassphrase(source);
  return options.passphrase === true ? askNewPassphrase("Passphrase: ") : undefined;
}

/** @throws CommandError, CredentialsError, PkiError */
export async function createTenantCommand(name: string, options: TenantCreateOptions): Promise<void> {
  checkTenantName(name);
  const days = parseDays(options.days);
  const out = checkedOut(options.out);
  const issued = await createTenant(resolve(options.ca), name, days);
  const { cluster, tenant, ca, cert, key } = issued;
  await writeCredentials(await makeCredentials({ cluster, tenant, ca, cert, key }, choosePassphrase(options)), out);
  issued.record();
  reportOut(
    out,
    `kiseki: tenant ${tenant} of cluster ${cluster}, credentials in ${nameOfOut(out)}; keep a copy: without it the data is lost\n`,
  );
  const directory = dataDirectoryOf(resolve(options.ca));
  if (directory === null) return;
  // The tenant exists, and its credentials work on every node. A failure would invite the operator to delete them and start again.
  await shareSettings(directory).catch((error: Error) => process.stderr.write(`kiseki: warning: ${error.message}\n`));
}

/** @throws PkiError */
export function listTenantsCommand({ ca, json }: { ca: string; json?: boolean }): void {
  const isRevoked = readRevocationTest(resolve(ca));
  for (const { tenant, created, expires, serial, shredded, earlier = [] } of listTenants(resolve(ca))) {
    for (const one of [...earlier, { serial, expires, issuer: undefined }]) {
      const end = shredded === undefined ? `expires ${one.expires.slice(0, 10)}` : `shredded ${shredded.slice(0, 10)}`;
      const role = one.issuer === undefined ? "" : `\tissuer ${one.issuer}`.trimEnd();
      const state = isRevoked(tenant, one.serial) ? "\trevoked" : "";
      const entry = {
        tenant,
        created,
        serial: one.serial,
        expires: one.expires,
        revoked: isRevoked(tenant, one.serial),
        shredded: shredded ?? null,
        role: one.issuer === undefined ? "tenant" : "issuer",
        label: one.issuer ?? "",
      };
      if (json === true) process.stdout.write(`${JSON.stringify(entry)}\n`);
      else process.stdout.write(`${tenant}\tcreated ${created.slice(0, 10)}\t${end}\tserial ${one.serial}${role}${state}\n`);
    }
  }
}
