/** Implements `kiseki tenant grants`. It reads a node's own pki directory directly, and from elsewhere asks a running node. */
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { listGrants } from "#client/admin/grants.ts";
import { withClient } from "#client/assembly/with-client.ts";
import { issueForTenant, tenantRecord } from "#common/pki/cluster.ts";
import { GrantRecords } from "#common/pki/grant-records.ts";
import { readRevoked } from "#common/pki/revoked.ts";
import { withCurrentNames } from "#common/pki/stored-grant.ts";
import type { ListedGrant, RenamedNamespaces } from "#common/protocol/messages.ts";
import { readCatalog } from "#node/cluster/witness/catalog.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { parseRenamed } from "#node/metadata/renamed-text.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { dataDirectoryOf } from "../shared/connect/own-node.ts";
import { shareChanges } from "../shared/connect/share-changes.ts";
import { nodeAddresses, withNode } from "../shared/connect/with-node.ts";
import { checkSameTenant, checkTenantName } from "../shared/options/tenant-name.ts";
import { UsageError } from "../shared/usage-error.ts";
import { formatNamespaces } from "./grant-scope-options.ts";
import type { TenantGrantsOptions } from "./options.ts";

/** One line of output, in both forms. */
export function describeGrant(tenant: string, grant: ListedGrant): { json: string; text: string } {
  const { serial, label, namespaces, isRevoked, issuer = null, allowsSnapshots: snapshots = false } = grant;
  const [created, expires] = [grant.createdMs, grant.expiresMs].map((ms) => new Date(ms).toISOString().replace(/\.\d+/, ""));
  const scope = namespaces.map(({ name, isWritable, snapshot }) => ({ name, readOnly: !isWritable, snapshot: snapshot || null }));
  const cells = [
    `serial ${serial}`,
    `expires ${expires}`,
    formatNamespaces(namespaces),
    label,
    snapshots ? "--snapshots" : "",
    isRevoked ? "revoked" : "",
  ];
  return {
    json: `${JSON.stringify({ tenant, serial, label, created, expires, namespaces: scope, snapshots, revoked: isRevoked, issuer })}\n`,
    text: `${cells.filter((cell) => cell !== "").join("\t")}\n`,
  };
}

function renamedIn(directory: DataDirectory, tenant: string): RenamedNamespaces | null {
  if (!existsSync(directory.member)) return new SqliteEngine(directory.tenants).renamed(tenant);
  const text = new Map(readCatalog(directory)?.renamed).get(tenant);
  return text === undefined ? null : parseRenamed(text);
}

async function grantsOfDirectory(directory: DataDirectory, tenant: string): Promise<ListedGrant[]> {
  const { pki } = directory;
  await shareChanges(directory, "grants").catch((error: Error) => {
    process.stderr.write(`kiseki: warning: the list may be incomplete: ${error.message}\n`);
  });
  tenantRecord(pki, tenant);
  const [revoked, renamed] = [readRevoked(pki), renamedIn(directory, tenant)];
  using records = new GrantRecords(pki);
  return Array.from(records.all({ tenant }), ({ record }) => ({
    ...withCurrentNames(record, renamed),
    isRevoked: revoked.has(record.serial),
  }));
}

async function findGrants(name: string, options: TenantGrantsOptions): Promise<ListedGrant[]> {
  const pki = options.ca === undefined ? null : resolve(options.ca);
  const { dataAddr } = options;
  if (dataAddr !== undefined) {
    if (pki === null) return await withNode({ ...options, dataAddr, tenant: name }, (node) => listGrants(node));
    return await withClient(nodeAddresses(dataAddr), await issueForTenant(pki, name), listGrants);
  }
  const directory = pki === null ? null : dataDirectoryOf(pki);
  if (directory !== null) return await grantsOfDirectory(directory, name);
  throw new UsageError("give --data-addr HOST:PORT, or --data-dir DIR on a node's host");
}

/** @throws CommandError, PkiError, TransportError, NodeError */
export async function listGrantsCommand(name: string, options: TenantGrantsOptions): Promise<void> {
  checkTenantName(name);
  checkSameTenant(name, options.tenant);
  const grants = (await findGrants(name, options)).filter(({ expiresMs }) => expiresMs > Date.now());
  grants.sort((a, b) => a.createdMs - b.createdMs);
  await Bun.write(Bun.stdout, grants.map((grant) => describeGrant(name, grant)[options.json === true ? "json" : "text"]).join(""));
}
