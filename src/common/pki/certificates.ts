/**
 * The X.509 certificates of a cluster: a CA, nodes, tenants. ECDSA P-256, made with @peculiar/x509 and WebCrypto. Names are SPIFFE
 * ids (spiffe.io, X.509-SVID): one URI in subjectAltName. The cluster's name is the trust domain.
 */
import { generateKeyPairSync, X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import type { JsonGeneralName } from "@peculiar/x509";
import { pushAll } from "#common/arrays.ts";
import { caName } from "#common/transport/tls/replaced-ca.ts";
import { type GrantScope, urisOfScope } from "./grant-scope.ts";
import { type IssuerIdentity, urisOfIssuer } from "./issuer-identity.ts";

/** Loaded on first use, because only commands that issue certificates need it. It requires the Reflect polyfill to be loaded first. */
async function loadX509(): Promise<typeof import("@peculiar/x509")> {
  await import("reflect-metadata");
  return await import("@peculiar/x509");
}
type X509 = Awaited<ReturnType<typeof loadX509>>;

const ALGORITHM = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" } as const;
/** The extended key usages of RFC 5280, section 4.2.1.12. */
const SERVER_AUTH = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH = "1.3.6.1.5.5.7.3.2";
const DAY_MS = 86_400_000;
const CA_DAYS = 7_300;
/** A certificate for a single command lasts a day, to tolerate clock skew. */
const OPERATOR_DAYS = 1;
/** Certificates are backdated, to tolerate clock skew. */
const BACKDATE_MS = 3_600_000;

/** A certificate and its private key, in PEM. */
export interface CertificateAndKey {
  readonly cert: string;
  readonly key: string;
}

/** A CA. The serial numbers that it issues end with `serialSuffix`: see cutoff.ts. */
export interface Signer extends CertificateAndKey {
  readonly serialSuffix?: string;
}

async function exportKey({ PemConverter }: X509, key: CryptoKey): Promise<string> {
  return `${PemConverter.encode(await crypto.subtle.exportKey("pkcs8", key), "PRIVATE KEY")}\n`;
}

async function importKey({ PemConverter }: X509, pem: string): Promise<CryptoKey> {
  const [der] = PemConverter.decode(pem);
  if (der === undefined) throw new Error("expected a private key in PEM");
  return await crypto.subtle.importKey("pkcs8", der, ALGORITHM, false, ["sign"]);
}

/** Creates a serial number, which must be positive and at most 20 bytes (RFC 5280, section 4.1.2.2). */
function serialNumber(suffix = ""): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  bytes[0] = ((bytes[0] ?? 0) & 0x7f) | 0x40;
  return bytes.toHex().slice(0, 2 * bytes.length - suffix.length) + suffix;
}

export async function makeCa(cluster: string, replacedAtMs = 0): Promise<CertificateAndKey> {
  const x509 = await loadX509();
  const keys = await crypto.subtle.generateKey(ALGORITHM, true, ["sign", "verify"]);
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    serialNumber: serialNumber(),
    name: caName(cluster, replacedAtMs),
    notBefore: new Date(Date.now() - BACKDATE_MS),
    notAfter: new Date(Date.now() + CA_DAYS * DAY_MS),
    signingAlgorithm: ALGORITHM,
    keys,
    extensions: [
      new x509.BasicConstraintsExtension(true, 0, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign, true),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
      new x509.SubjectAlternativeNameExtension([{ type: "url", value: `spiffe://${cluster}` }]),
    ],
  });
  return { cert: `${certificate.toString("pem")}\n`, key: await exportKey(x509, keys.privateKey) };
}

/** What a certificate says about its holder. */
interface Subject {
  readonly commonName: string;
  readonly names: JsonGeneralName[];
  readonly usages: string[];
}

async function certify(ca: Signer, publicKey: CryptoKey, { commonName, names, usages }: Subject, expiresMs: number): Promise<string> {
  const x509 = await loadX509();
  const issuer = new x509.X509Certificate(ca.cert);
  const certificate = await x509.X509CertificateGenerator.create({
    serialNumber: serialNumber(ca.serialSuffix),
    subject: [{ O: ["kiseki"] }, { CN: [commonName] }],
    issuer: issuer.subject,
    notBefore: new Date(Date.now() - BACKDATE_MS),
    notAfter: new Date(Math.min(expiresMs, issuer.notAfter.getTime())),
    signingAlgorithm: ALGORITHM,
    publicKey,
    signingKey: await importKey(x509, ca.key),
    extensions: [
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
      new x509.ExtendedKeyUsageExtension(usages),
      new x509.SubjectAlternativeNameExtension(names),
      await x509.AuthorityKeyIdentifierExtension.create(issuer),
      await x509.SubjectKeyIdentifierExtension.create(publicKey),
    ],
  });
  return `${certificate.toString("pem")}\n`;
}

async function issue(ca: Signer, commonName: string, names: JsonGeneralName[], usages: string[], days: number): Promise<CertificateAndKey> {
  const x509 = await loadX509();
  const keys = await crypto.subtle.generateKey(ALGORITHM, true, ["sign", "verify"]);
  const cert = await certify(ca, keys.publicKey, { commonName, names, usages }, Date.now() + days * DAY_MS);
  return { cert, key: await exportKey(x509, keys.privateKey) };
}

/** A key pair for a certificate that a node signs: the public key in DER (SubjectPublicKeyInfo), and the private key in PEM. */
export function newKeyPair(): { publicKey: Uint8Array; key: string } {
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: ALGORITHM.namedCurve });
  return {
    publicKey: publicKey.export({ type: "spki", format: "der" }),
    key: privateKey.export({ type: "pkcs8", format: "pem" }).toString(),
  };
}

/** Imports a public key, or returns null if it is not of newKeyPair's kind. */
export function importPublicKey(der: Uint8Array): Promise<CryptoKey | null> {
  return crypto.subtle.importKey("spki", new Uint8Array(der), ALGORITHM, true, ["verify"]).catch(() => null);
}

/** A node's certificate; `hosts` are the names and addresses that it is reached by. */
export async function issueNode(
  ca: Signer,
  cluster: string,
  node: string,
  hosts: readonly string[],
  days: number,
): Promise<CertificateAndKey> {
  const names: JsonGeneralName[] = [{ type: "url", value: `spiffe://${cluster}/node/${encodeURIComponent(node)}` }];
  pushAll(names, [...new Set(hosts)].map(hostName));
  return await issue(ca, node, names, [SERVER_AUTH, CLIENT_AUTH], days);
}

export async function issueTenant(ca: Signer, cluster: string, tenant: string, days: number): Promise<CertificateAndKey> {
  return await issue(ca, tenant, [tenantName(cluster, tenant)], [CLIENT_AUTH], days);
}

/** A client certificate that is limited to `scope`. */
export async function issueGrant(ca: Signer, scope: GrantScope, lifetimeMs: number): Promise<CertificateAndKey> {
  return await issue(ca, scope.tenant, urisOfScope(scope).map(uriName), [CLIENT_AUTH], lifetimeMs / DAY_MS);
}

/** Signs a grant's certificate for a key that stays with the grant's issuer. Returns PEM. */
export async function certifyGrant(ca: Signer, publicKey: CryptoKey, scope: GrantScope, expiresMs: number): Promise<string> {
  return await certify(
    ca,
    publicKey,
    { commonName: scope.tenant, names: urisOfScope(scope).map(uriName), usages: [CLIENT_AUTH] },
    expiresMs,
  );
}

/** A client certificate with which nodes sign the grants of one tenant. */
export async function issueIssuer(ca: Signer, identity: IssuerIdentity, lifetimeMs: number): Promise<CertificateAndKey> {
  return await issue(ca, identity.tenant, urisOfIssuer(identity).map(uriName), [CLIENT_AUTH], lifetimeMs / DAY_MS);
}

/** A server certificate for the dashboard of a mount or node at `hosts`. It identifies neither a node nor a client. */
export async function issuePage(ca: Signer, hosts: readonly string[], days: number): Promise<CertificateAndKey> {
  return await issue(ca, hosts[0] ?? "", hosts.map(hostName), [SERVER_AUTH], days);
}

/** A client certificate for a dashboard user. It names no tenant, so it gives no access to a node's data. */
export async function issuePerson(ca: Signer, cluster: string, name: string, days: number): Promise<CertificateAndKey> {
  return await issue(ca, name, [operatorName(cluster)], [CLIENT_AUTH], days);
}

/** A certificate with which the CA's holder acts for one tenant and changes its limits. Issued for one command, and not stored. */
export async function issueOperator(ca: Signer, cluster: string, tenant: string): Promise<CertificateAndKey> {
  return await issue(ca, tenant, [tenantName(cluster, tenant), operatorName(cluster)], [CLIENT_AUTH], OPERATOR_DAYS);
}

function uriName(value: string): JsonGeneralName {
  return { type: "url", value };
}

function hostName(host: string): JsonGeneralName {
  return { type: isIP(host) === 0 ? "dns" : "ip", value: host };
}

function operatorName(cluster: string): JsonGeneralName {
  return { type: "url", value: `spiffe://${cluster}/operator` };
}

function tenantName(cluster: string, tenant: string): JsonGeneralName {
  return { type: "url", value: `spiffe://${cluster}/tenant/${tenant}` };
}

/** A certificate's validity period, and its serial number in hexadecimal. */
export function describeCertificate(pem: string): { notBefore: Date; notAfter: Date; serial: string } {
  const { validFromDate, validToDate, serialNumber } = new X509Certificate(pem);
  return { notBefore: validFromDate, notAfter: validToDate, serial: serialNumber.toLowerCase() };
}

/** The time from a certificate's issue to its expiry. */
export function lifetimeMsOf(pem: string): number {
  const { notBefore, notAfter } = describeCertificate(pem);
  return Math.max(0, notAfter.getTime() - notBefore.getTime() - BACKDATE_MS);
}
