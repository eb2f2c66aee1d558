/**
 * The cluster's public key infrastructure. certificates.ts issues certificates, and this file stores them in DIR/pki (0700), in files of
 * mode 0600:
 *
 *     cluster              the cluster's random name, one line: the trust domain of its certificates
 *     ca.crt  ca.key       the CA, whose key issues tenant and node certificates
 *     ca.next              the new CA while kiseki certificate replace-ca is unfinished
 *     node.crt  node.key   this host's node
 *     tenants/<name>.json  { version, tenant, serial, created, expires }, any `earlier` certificates and issuers, and the time it was `shredded`
 *     revoked              see revoked.ts
 *     grants.db            see grant-records.ts
 *
 * `kiseki tenant create` needs only this directory, not a running node.
 */

import { existsSync, fsyncSync, mkdirSync, readdirSync, renameSync, rmSync, statSync, writeSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { dirname, join } from "node:path";
import { z } from "zod";
import { closing } from "#common/closing.ts";
import { codeOf } from "#common/code-of.ts";
import { parseJson, readTextFile } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";
import { openOwned } from "#common/process/owned-file.ts";
import { replaceFileSync, syncPath } from "#common/process/replace-file.ts";
import { TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import {
  type CertificateAndKey,
  describeCertificate,
  issueNode,
  issueOperator,
  issuePage,
  issuePerson,
  issueTenant,
  makeCa,
  type Signer,
} from "./certificates.ts";
import { readCutoffs } from "./revoked.ts";

export const NEXT_CA_FILE = "ca.next";
const NODE_DAYS = 825;
const DAY_MS = 86_400_000;
/** A node certificate is renewed when less than this remains. */
const NODE_RENEW_MS = 90 * DAY_MS;
/** Bits of st_mode that let group or others do anything. */
const MODE_OTHERS = 0o077;

const tenantRecordSchema = z.object({
  version: z.literal(1),
  tenant: z.string().regex(TENANT_NAME_PATTERN),
  serial: z.string(),
  created: z.iso.datetime(),
  expires: z.iso.datetime(),
  shredded: z.iso.datetime().optional(),
  /**
   * Certificates issued before the present one; they hold until they expire or are revoked. Issuers are here too, with their label as
   * `issuer`.
   */
  earlier: z.array(z.object({ serial: z.string(), expires: z.iso.datetime(), issuer: z.string().optional() })).optional(),
});

/** The record of a tenant's certificates. */
export type TenantRecord = z.infer<typeof tenantRecordSchema>;

/** The directory is missing or corrupt, or forbids the operation. The message is one line, with the remedy. */
export class PkiError extends Error {
  override readonly name = "PkiError";
}

/** Creates a file, and syncs it and its directory. */
function writeNew(path: string, text: string): void {
  using file = closing(openOwned(path, "wx"));
  writeSync(file.fd, text);
  fsyncSync(file.fd);
  syncPath(dirname(path));
}

function read(path: string): string {
  try {
    return readTextFile(path);
  } catch (error) {
    const code = codeOf(error);
    if (code === "ENOENT" || code === "ENOTDIR") {
      throw new PkiError(`${path}: no such file; give the pki directory of a storage node's data directory (created by kiseki serve)`, {
        cause: error,
      });
    }
    if (code === "EACCES") throw new PkiError(`${path}: permission denied; run as the user that runs the storage node`, { cause: error });
    throw error;
  }
}

/** The cluster's name and its certificate authority. @throws PkiError */
export function readCluster(directory: string): { cluster: string; ca: CertificateAndKey } {
  if (existsSync(join(directory, NEXT_CA_FILE)))
    throw new PkiError(`${directory}: the replacement of its CA has not finished; run kiseki certificate replace-ca again`);
  return readClusterFiles(directory);
}

/** Like readCluster, but during a replacement the CA's certificate and key may not belong together. @throws PkiError */
export function readClusterFiles(directory: string): { cluster: string; ca: CertificateAndKey } {
  const cluster = read(join(directory, "cluster")).trim();
  if ((statSync(directory).mode & MODE_OTHERS) !== 0) {
    throw new PkiError(`${directory}: group or others can access this directory, which holds the CA's key; run: chmod 700 ${directory}`);
  }
  return { cluster, ca: { cert: read(join(directory, "ca.crt")), key: read(join(directory, "ca.key")) } };
}

/** The cluster's name, and its CA for the certificates, issuers and grants of one tenant. @throws PkiError; Error, one line */
export function readSigner(directory: string, tenant: string): { cluster: string; ca: Signer } {
  const { cluster, ca } = readCluster(directory);
  return { cluster, ca: { ...ca, serialSuffix: readCutoffs(directory).suffixOf(tenant) } };
}

function hostsOf(hostname: string): string[] {
  const addresses = Object.values(networkInterfaces()).flatMap((list) => list?.map(({ address }) => address) ?? []);
  return ["localhost", hostname, "127.0.0.1", "::1", ...addresses.filter((address) => !address.startsWith("fe80:"))];
}

/** Creates a unique cluster name and its certificate authority. */
export async function newCluster(): Promise<{ cluster: string; ca: CertificateAndKey }> {
  const cluster = `kiseki-${crypto.getRandomValues(new Uint8Array(8)).toHex()}`;
  return { cluster, ca: await makeCa(cluster) };
}

/** Creates the directory for an existing cluster. @throws PkiError if it has another cluster's keys */
export function adoptCluster(directory: string, { cluster, ca }: { cluster: string; ca: CertificateAndKey }): void {
  if (!existsSync(directory)) writeCluster(directory, cluster, ca);
  else if (readCluster(directory).cluster !== cluster)
    throw new PkiError(
      `${directory}: has the keys of another cluster; give a new data directory, or import its data with: kiseki cluster import`,
    );
}

function writeCluster(directory: string, cluster: string, ca: CertificateAndKey): void {
  const temporary = `${directory}.new`;
  rmSync(temporary, { recursive: true, force: true });
  mkdirSync(join(temporary, "tenants"), { recursive: true, mode: 0o700 });
  writeNew(join(temporary, "ca.key"), ca.key);
  writeNew(join(temporary, "ca.crt"), ca.cert);
  writeNew(join(temporary, "cluster"), `${cluster}\n`);
  renameSync(temporary, directory);
  syncPath(dirname(directory));
}

async function makeNodeCertificate(directory: string, hostname: string): Promise<void> {
  const { cluster, ca } = readCluster(directory);
  const { cert, key } = await issueNode(ca, cluster, hostname, hostsOf(hostname), NODE_DAYS);
  // A crash between the two is healed by the next start: see nodeCertificateFits.
  replaceFileSync(join(directory, "node.key"), key, { mode: "owned" });
  replaceFileSync(join(directory, "node.crt"), cert, { mode: "owned" });
}

function nodeCertificateFits(directory: string): boolean {
  const [cert, key] = [join(directory, "node.crt"), join(directory, "node.key")];
  if (!existsSync(cert) || !existsSync(key) || existsSync(`${cert}.new`)) return false;
  const { notBefore, notAfter } = describeCertificate(read(cert));
  const leftMs = notAfter.getTime() - Date.now();
  // A certificate issued under a wrong clock may start in the future.
  return notBefore.getTime() <= Date.now() && leftMs > NODE_RENEW_MS;
}

/** Renews the node's certificate; null if no renewal is due. @throws PkiError */
export async function renewNode(directory: string, hostname: string): Promise<TlsIdentity | null> {
  if (nodeCertificateFits(directory)) return null;
  return (await ensureCluster(directory, hostname)).tls;
}

/** Returns the cluster's name and the node's identity, creating or renewing them as needed. @throws PkiError */
export async function ensureCluster(directory: string, hostname: string): Promise<{ cluster: string; tls: TlsIdentity }> {
  if (!existsSync(directory)) {
    const made = await newCluster();
    writeCluster(directory, made.cluster, made.ca);
  }
  const { cluster, ca } = readCluster(directory);
  if (!nodeCertificateFits(directory)) await makeNodeCertificate(directory, hostname);
  return { cluster, tls: { ca: ca.cert, cert: read(join(directory, "node.crt")), key: read(join(directory, "node.key")) } };
}

/** The certificate part of a tenant's credentials, in PEM. */
export interface IssuedTenant extends CertificateAndKey {
  readonly cluster: string;
  readonly tenant: string;
  readonly ca: string;
  /** Records the issue. Call it once the credentials are safely stored. @throws PkiError if the tenant exists */
  record(): void;
}

/**
 * Issues a certificate for a new tenant.
 * @throws PkiError for an invalid name or an existing tenant, whose data a second KEK could not decrypt
 */
export async function createTenant(directory: string, tenant: string, days: number): Promise<IssuedTenant> {
  if (!TENANT_NAME_PATTERN.test(tenant)) {
    throw new PkiError(`${tenant}: not a tenant name; use 1 to 64 of a-z, 0-9, ".", "_", "-", beginning and ending with a letter or digit`);
  }
  const { cluster, ca } = readSigner(directory, tenant);
  const path = join(directory, "tenants", `${tenant}.json`);
  const exists = `tenant ${tenant} exists already: only its original credentials file can decrypt its data`;
  if (existsSync(path)) {
    const shredded = readTenant(path).shredded !== undefined;
    throw new PkiError(shredded ? `tenant ${tenant} was shredded, and its name cannot be reused: choose another` : exists);
  }
  const { cert, key } = await issueTenant(ca, cluster, tenant, days);
  const { notAfter, serial } = describeCertificate(cert);
  const record: TenantRecord = { version: 1, tenant, serial, created: new Date().toISOString(), expires: notAfter.toISOString() };
  return {
    cluster,
    tenant,
    ca: ca.cert,
    cert,
    key,
    record: () => {
      try {
        writeNew(path, `${JSON.stringify(record, null, 2)}\n`);
      } catch (error) {
        if (codeOf(error) === "EEXIST") throw new PkiError(exists, { cause: error });
        throw error;
      }
    },
  };
}

function readTenant(path: string): TenantRecord {
  try {
    return parseJson(Buffer.from(read(path)), tenantRecordSchema);
  } catch (error) {
    if (error instanceof PkiError) throw error;
    throw new PkiError(`${path}: not a tenant's record (${messageOf(error)})`, { cause: error });
  }
}

/**
 * A certificate for one command, with which the CA's holder acts for a tenant and sets its limits. @throws PkiError for an unknown tenant
 */
export async function issueForTenant(directory: string, tenant: string): Promise<TlsIdentity> {
  const { cluster, ca } = readCluster(directory);
  tenantRecord(directory, tenant);
  return { ca: ca.cert, ...(await issueOperator(ca, cluster, tenant)) };
}

/** Issues a certificate for a dashboard (`hosts`) or a dashboard user. @throws PkiError */
export async function issueForPages(
  directory: string,
  who: { readonly hosts: readonly string[] } | { readonly person: string },
  days: number,
): Promise<TlsIdentity> {
  const { cluster, ca } = readCluster(directory);
  const issued = "hosts" in who ? await issuePage(ca, who.hosts, days) : await issuePerson(ca, cluster, who.person, days);
  return { ca: ca.cert, ...issued };
}

/** Replaces a tenant's record atomically. */
export function replaceRecord(directory: string, record: TenantRecord): void {
  const path = join(directory, "tenants", `${record.tenant}.json`);
  replaceFileSync(path, `${JSON.stringify(record, null, 2)}\n`, { mode: "owned" });
}

/**
 * Issues a new certificate for an existing tenant. Earlier ones stay valid until they expire or are revoked.
 * @param cutoff takes the place of the tenant's cutoff in the directory
 * @throws PkiError if the tenant is unknown or shredded
 */
export async function renewTenant(directory: string, tenant: string, days: number, cutoff: string | null = null): Promise<IssuedTenant> {
  const { cluster, ca } = readSigner(directory, tenant);
  const before = tenantRecord(directory, tenant);
  if (before.shredded !== undefined) throw new PkiError(`tenant ${tenant} was shredded: no credentials can decrypt its data`);
  const { cert, key } = await issueTenant(cutoff === null ? ca : { ...ca, serialSuffix: cutoff }, cluster, tenant, days);
  const { notAfter, serial } = describeCertificate(cert);
  const now = Date.now();
  const earlier = [...(before.earlier ?? []), { serial: before.serial, expires: before.expires }];
  const record: TenantRecord = {
    ...before,
    serial,
    expires: notAfter.toISOString(),
    earlier: earlier.filter(({ expires }) => Date.parse(expires) > now),
  };
  return { cluster, tenant, ca: ca.cert, cert, key, record: () => replaceRecord(directory, record) };
}

/** A tenant's record that was merged from `versions`, with the certificates of them all. @throws if any is not a tenant's record */
export function withCertificatesOf(merged: unknown, versions: readonly unknown[]): TenantRecord {
  const record = tenantRecordSchema.parse(merged);
  const all = versions.map((version) => tenantRecordSchema.parse(version));
  const certificates = all.flatMap(({ serial, expires, earlier = [] }) => [...earlier, { serial, expires }]);
  const bySerial = new Map<string, (typeof certificates)[number]>();
  for (const one of certificates) if (one.serial !== record.serial) bySerial.set(one.serial, { ...bySerial.get(one.serial), ...one });
  return { ...record, earlier: [...bySerial.values()] };
}

/** @throws PkiError if this CA has no such tenant */
export function tenantRecord(directory: string, tenant: string): TenantRecord {
  const path = join(directory, "tenants", `${tenant}.json`);
  if (!TENANT_NAME_PATTERN.test(tenant) || !existsSync(path)) {
    throw new PkiError(`no tenant ${tenant} was created with this CA; see: kiseki tenant list --ca ${directory}`);
  }
  return readTenant(path);
}

/** Records that a tenant of this CA was shredded. @throws PkiError, system errors */
export function recordShredded(directory: string, tenant: string): void {
  const path = join(directory, "tenants", `${tenant}.json`);
  if (!existsSync(path)) return;
  const record = readTenant(path);
  if (record.shredded === undefined) replaceRecord(directory, { ...record, shredded: new Date().toISOString() });
}

/** Tenants that were created here, by name. @throws PkiError */
export function listTenants(directory: string): TenantRecord[] {
  readClusterFiles(directory);
  return readdirSync(join(directory, "tenants"))
    .filter((name) => name.endsWith(".json"))
    .sort()
    .map((name) => readTenant(join(directory, "tenants", name)));
}
