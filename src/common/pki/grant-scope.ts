/**
 * The scope of a grant, as the URIs in its certificate's subjectAltName:
 *
 *     spiffe://<cluster>/grant/<tenant>                  not /tenant/, so that a node without grants refuses the certificate
 *     kiseki:namespace/<ns>/<id>/rw, /ro or /<snapshot>  one for each namespace or snapshot
 *     kiseki:label//snapshots                            optional: see SNAPSHOTS_URI
 *     kiseki:label/<label>                               optional
 */
import { X509Certificate } from "node:crypto";
import { NAMESPACE_NAME_PATTERN, TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { uriNames } from "#common/transport/tls/tcp-tls-identity.ts";

/** These characters need no escaping in a URI. */
export const LABEL_PATTERN = /^[A-Za-z0-9._:@=+-]{1,128}$/;

const GRANT_URI = /^spiffe:\/\/([^/]+)\/grant\/([^/]+)$/;
const NAMESPACE_URI = /^kiseki:namespace\/([^/]+)\/([0-9a-f]+)\/(rw|ro|\d{1,16})$/;
export const LABEL_PREFIX = "kiseki:label/";
/**
 * The right to create snapshots. No label has a slash, but 0.10.0 takes this for a label that the next URI replaces. So after a rollback
 * the grant loses only this right.
 */
const SNAPSHOTS_URI = `${LABEL_PREFIX}/snapshots`;

export interface GrantedNamespace {
  /** The original name, which a rename does not change. */
  readonly ns: string;
  /** NamespaceState.id in hexadecimal. A new namespace of the same name has another. */
  readonly id: string;
  readonly isWritable: boolean;
  /** The id of the only snapshot that may be read; null: the live namespace and all its snapshots. */
  readonly snapshot: number | null;
}

export interface GrantScope {
  readonly cluster: string;
  readonly tenant: string;
  /** Names the holder in the audit log, or is empty. */
  readonly label: string;
  readonly namespaces: readonly GrantedNamespace[];
  /** The grant may create snapshots of its writable namespaces, and delete those that grants have created. */
  readonly allowsSnapshots?: boolean;
}

/** Whether `pattern` selects the label. A final `*`, which no label has, stands for any text. Without a pattern, all labels match. */
export function matchesLabel(pattern: string | undefined, label: string): boolean {
  return pattern === undefined || (pattern.endsWith("*") ? label.startsWith(pattern.slice(0, -1)) : label === pattern);
}

/** The only label that `pattern` selects, or undefined if it can select several. */
export function exactLabel(pattern: string | undefined): string | undefined {
  return pattern?.endsWith("*") === true ? undefined : pattern;
}

export function urisOfScope({ cluster, tenant, label, namespaces, allowsSnapshots = false }: GrantScope): string[] {
  return [
    `spiffe://${cluster}/grant/${tenant}`,
    ...namespaces.map(({ ns, id, isWritable, snapshot }) => `kiseki:namespace/${ns}/${id}/${snapshot ?? (isWritable ? "rw" : "ro")}`),
    ...(allowsSnapshots ? [SNAPSHOTS_URI] : []),
    ...(label === "" && !allowsSnapshots ? [] : [LABEL_PREFIX + label]),
  ];
}

/**
 * The scope in a certificate's URIs, or null if it is not a grant. A URI that is not understood may be a restriction of a later release, so
 * it makes the whole grant invalid.
 */
export function scopeOfUris([first = "", ...rest]: readonly string[]): GrantScope | null {
  const [, cluster, tenant] = GRANT_URI.exec(first) ?? [];
  if (cluster === undefined || tenant === undefined || !TENANT_NAME_PATTERN.test(tenant)) return null;
  let label = "";
  const namespaces: GrantedNamespace[] = [];
  for (const uri of rest) {
    if (uri === SNAPSHOTS_URI) continue;
    const [, ns, id, access] = NAMESPACE_URI.exec(uri) ?? [];
    if (uri.startsWith(LABEL_PREFIX)) label = uri.slice(LABEL_PREFIX.length);
    else if (ns === undefined || id === undefined || !NAMESPACE_NAME_PATTERN.test(ns)) return null;
    else namespaces.push({ ns, id, isWritable: access === "rw", snapshot: access === "rw" || access === "ro" ? null : Number(access) });
  }
  return namespaces.length === 0
    ? null
    : { cluster, tenant, label, namespaces, ...(rest.includes(SNAPSHOTS_URI) && { allowsSnapshots: true }) };
}

/** The entries of `old` for which `next` gives less access. */
export function uncovered(old: GrantScope, next: GrantScope): GrantedNamespace[] {
  const covers = (entry: GrantedNamespace, { ns, id, isWritable, snapshot }: GrantedNamespace): boolean =>
    entry.ns === ns && entry.id === id && (entry.isWritable || !isWritable) && (entry.snapshot === null || entry.snapshot === snapshot);
  return old.namespaces.filter((needed) => !next.namespaces.some((entry) => covers(entry, needed)));
}

/** The certificate's scope, or null if it is not a grant. @throws Error if `pem` is no certificate */
export function scopeOfCertificate(pem: string): GrantScope | null {
  return scopeOfUris(uriNames(new X509Certificate(pem).subjectAltName));
}

/** The certificate's serial number in upper case, or null if it is not a grant. */
export function grantSerialOf(pem: string): string | null {
  return scopeOfCertificate(pem) === null ? null : new X509Certificate(pem).serialNumber;
}
