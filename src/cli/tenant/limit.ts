/** Implements `kiseki tenant limit`. */

import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { limitNamespace } from "#client/admin/namespace-limits.ts";
import { withClient } from "#client/assembly/with-client.ts";
import { formatSize } from "#common/config/syntax/units.ts";
import { messageOf } from "#common/message-of.ts";
import { issueForTenant } from "#common/pki/cluster.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { COUNTED, type Counted } from "#common/protocol/messages/space.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { setLimits } from "#node/maintenance/settings.ts";
import { type LimitsChange, limitsOfNamespace, readLimits, type TenantLimits } from "#node/space/limits.ts";
import { changeSettings } from "../shared/connect/change-settings.ts";
import { nodeAddressOf } from "../shared/connect/node-address.ts";
import { withIssuer } from "../shared/connect/with-issuer.ts";
import { nodeAddresses, withNode } from "../shared/connect/with-node.ts";
import { limitsOf } from "../shared/options/limit-options.ts";
import { checkSameTenant, checkTenantName } from "../shared/options/tenant-name.ts";
import { humanCount } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";
import { namespaceIn } from "./limit-namespace.ts";
import type { TenantLimitOptions } from "./options.ts";

/** A namespace has no amount of namespaces. */
type Amounts = Readonly<Partial<Record<Counted, number | null>>>;

/** @throws CommandError, TransportError, NodeError */
export async function limitTenantCommand(name: string, options: TenantLimitOptions): Promise<void> {
  checkTenantName(name);
  checkSameTenant(name, options.tenant);
  const change = limitsOf(options);
  const { namespace, dataDir, ca } = options;
  if (namespace !== undefined && change.namespaces !== undefined)
    throw new UsageError("--namespaces limits the whole tenant; give it without --namespace");
  const directory = dataDir !== undefined && ca === undefined ? directoryOf(name, resolve(dataDir)) : null;
  if (namespace !== undefined && directory !== null && existsSync(directory.member)) {
    const dataAddr = await nodeAddressOf(directory);
    if (dataAddr === null)
      throw usageError("a cluster keeps its namespaces in etcd: start this node, or give --data-addr HOST:PORT with --ca DIR");
    const { dataDir: _replaced, ...others } = options;
    await limitTenantCommand(name, { ...others, dataAddr, ca: directory.pki });
  } else if (namespace !== undefined && directory !== null) {
    const ns = namespaceIn(directory, name, namespace);
    const { bytes = null, inodes = null } = limitsOfNamespace(await changeHere(directory, name, change, ns), ns);
    print(name, { bytes, inodes }, null, options);
  } else if (namespace !== undefined) {
    const { limits, used } = await onNode(name, options, change, (client) => limitNamespace(client, name, namespace, change));
    print(name, limits, used, options);
  } else if (directory !== null) {
    const { bytes = null, inodes = null, namespaces = null } = await changeHere(directory, name, change);
    print(name, { bytes, inodes, namespaces }, null, options);
  } else {
    const { response } = await onNode(name, options, change, (client) => client.call("tenantLimit", change));
    print(name, response.limits, response.used, options);
  }
}

function isChange(change: LimitsChange): boolean {
  return Object.values(change).some((value) => value !== undefined);
}

/** @throws CommandError unless it is a node's data directory that knows the tenant */
function directoryOf(name: string, dataDir: string): DataDirectory {
  const directory = new DataDirectory(dataDir);
  if (!existsSync(directory.database)) throw new CommandError(ExitStatus.failure, `${directory.path}: not a storage node's data directory`);
  const isKnown = existsSync(join(directory.pki, "tenants", `${name}.json`)) || existsSync(join(directory.tenants, name));
  if (!isKnown) throw new CommandError(ExitStatus.failure, `no tenant ${name} here; see: kiseki tenant list --ca ${directory.pki}`);
  return directory;
}

async function changeHere(directory: DataDirectory, name: string, change: LimitsChange, ns?: string): Promise<TenantLimits> {
  try {
    if (!isChange(change)) return readLimits(directory.limits)[name] ?? {};
    return await changeSettings(directory, setLimits, { ...change, tenant: name, ns });
  } catch (error) {
    throw new CommandError(ExitStatus.failure, messageOf(error), { cause: error });
  }
}

/**
 * Runs `work` on a connection to the node. With the CA, it issues a certificate that exists only in this command's memory. A tenant may
 * read its own limits, and its issuer change a namespace's.
 */
async function onNode<T>(
  name: string,
  options: TenantLimitOptions,
  change: LimitsChange,
  work: (client: NodeClient) => Promise<T>,
): Promise<T> {
  const { dataDir, dataAddr, ca, namespace } = options;
  if (dataDir !== undefined || dataAddr === undefined || (ca === undefined && isChange(change) && namespace === undefined))
    throw new UsageError("give either --data-dir DIR, on the node's host, or --data-addr HOST:PORT with --ca DIR");
  if (ca === undefined)
    return await (isChange(change) ? withIssuer({ ...options, tenant: name }, work) : withNode({ ...options, dataAddr }, work));
  const addrs = nodeAddresses(dataAddr);
  return await withClient(addrs, await issueForTenant(resolve(ca), name), work);
}

/** Prints the limits of a tenant, or of the namespace in the options. Only a running node knows `used`. */
function print(tenant: string, limits: Amounts, used: Amounts | null, { namespace, json }: TenantLimitOptions): void {
  if (json === true) {
    const set = Object.fromEntries(Object.entries(limits).filter(([, limit]) => limit !== null));
    process.stdout.write(`${JSON.stringify({ tenant, namespace, ...set, ...(used === null ? {} : { used }) })}\n`);
    return;
  }
  const said = COUNTED.filter((what) => what in limits).map((what) => {
    const text = what === "bytes" ? formatSize : humanCount;
    const [limit, amount] = [limits[what] ?? null, used?.[what] ?? null];
    return `${what} ${amount === null ? "" : `${text(amount)} of `}${limit === null ? "no limit" : text(limit)}`;
  });
  process.stdout.write(`${[tenant, ...(namespace === undefined ? [] : [`namespace ${namespace}`]), ...said].join("\t")}\n`);
}
