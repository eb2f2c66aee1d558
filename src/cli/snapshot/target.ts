/** Finds the namespace and the path that a snapshot command names, and connects to its node. */
import { originalNameOf } from "#client/admin/namespace-table.ts";
import { type Snapshot, snapshotsOf } from "#client/admin/snapshots.ts";
import { refuseOutsideGrant } from "#client/assembly/within-grant.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { type GivenLocation, isLocation, parseGivenLocation } from "#client/sync/location.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { passphraseSource } from "#common/process/passphrase.ts";
import { printable } from "#common/process/printable.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { formatAddress } from "#common/protocol/address.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import { namespaceOf, SNAPSHOT_NAME_PATTERN } from "#common/protocol/model/snapshots.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { withCredentials } from "../shared/connect/with-node.ts";
import { credentialsOfCommand } from "../shared/mounts/mount-credentials.ts";
import { type MountedPlace, mountedPlace } from "../shared/mounts/mounted-place.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { UsageError } from "../shared/usage-error.ts";
import { flushOrReportLoss, STAYS_MOUNTED } from "../umount/flush.ts";
import type { SnapshotOptions } from "./options.ts";

/** A path in a mount, or a location that needs none. */
export type Where = string | GivenLocation;

export interface Target {
  readonly node: NodeClient;
  readonly connection: NodeOptions;
  /** The KEK of these credentials is zeroed when the command ends. */
  readonly credentials: Credentials;
  /** The namespace's original name. */
  readonly ns: string;
  /** The mount that the command names, or null if the command uses no mount. */
  readonly mount: (MountedPlace & { readonly isSnapshot: boolean }) | null;
  /** Names the namespace in a suggested command. */
  readonly argument: string;
}

/** Splits a command's arguments into the place and the snapshots' names, of which it takes `min` to `max`. @throws CommandError */
export function parseArguments(
  given: readonly string[],
  { namespace }: SnapshotOptions,
  min: number,
  max: number,
): { where: Where; names: string[] } {
  const [first = ""] = given;
  const names = given.slice(namespace === undefined ? 1 : 0);
  if (namespace === undefined && first === "") throw new UsageError("give a path in a mount, kiseki://NAMESPACE, or --namespace NAME");
  if (namespace !== undefined && !NAMESPACE_NAME_PATTERN.test(namespace))
    throw usageError(`--namespace ${namespace}: expected the name of one namespace; see: kiseki namespace list`);
  if (namespace !== undefined && (names.length > max || first.includes("/")))
    throw usageError(`${first}: --namespace takes the place of a path; for a path without a mount, write kiseki://${namespace}/PATH`);
  if (names.length < min) throw new UsageError("give the snapshot's name after the path, or with --namespace in place of the path");
  for (const name of names) checkName(name, "snapshot name");
  if (namespace !== undefined) return { where: { namespace, snapshot: null, path: [] }, names };
  const where = isLocation(first) ? parseGivenLocation(first) : first;
  if (typeof where !== "string" && where.snapshot !== null)
    throw usageError(`${first}: omit the @, and give the snapshot as the next argument`);
  return { where, names };
}

/** @throws CommandError */
export function checkName(name: string, what: "snapshot name" | "tag"): void {
  if (SNAPSHOT_NAME_PATTERN.test(name)) return;
  throw usageError(
    `${printable(name)}: not a ${what}; use 1 to 128 of A-Z, a-z, 0-9, ".", "_", ":", "+", "-", beginning with a letter or digit`,
  );
}

/**
 * The command is a client of its own, also for a mount. So it has the rights of the credentials that its user can read, and never the mount's.
 * @throws CommandError, CredentialsError, TransportError, NodeError, and the errors of `work`
 */
export async function withTarget<T>(where: Where, options: SnapshotOptions, work: (target: Target) => Promise<T>): Promise<T> {
  if (typeof where !== "string") {
    const connection = { ...options, dataAddr: options.dataAddr ?? "" };
    return await withCredentials(connection, async (node, credentials) => {
      const ns = await findNamespace(node, credentials, where.namespace);
      return await work({ node, connection, credentials, ns, mount: null, argument: `--namespace ${where.namespace}` });
    });
  }
  if (options.dataAddr !== undefined || options.tenant !== undefined)
    throw new UsageError("a mount supplies --data-addr and --tenant; to use these, give --namespace in place of the path");
  const place = await mountedPlace(where);
  const { mountpoint, namespaces } = place;
  const [shown] = namespaces ?? [];
  if (shown === undefined || namespaces?.length !== 1)
    throw usageError(`${mountpoint}: shows several namespaces; give the directory of one: ${mountpoint}/NAMESPACE`);
  const connection = connectionOf(place, options);
  const ns = namespaceOf(shown);
  const mount = { ...place, isSnapshot: ns !== shown };
  return await withCredentials(connection, (node, credentials) => work({ node, connection, credentials, ns, mount, argument: where }));
}

async function findNamespace(node: NodeClient, { kek, grant }: Credentials, name: string): Promise<string> {
  if (grant !== undefined)
    return grant.namespaces.find((entry) => entry.name === name)?.ns ?? refuseOutsideGrant(`namespace ${name}`, grant.namespaces);
  const ns = await originalNameOf(node, kek, name);
  if (ns === null) throw new CommandError(ExitStatus.failure, `no namespace ${name}; see: kiseki namespace list`);
  return ns;
}

function connectionOf({ dataAddresses, tenant, credentials: ofMount }: MountedPlace, options: SnapshotOptions): NodeOptions {
  const { credentialsPath: credentials, credentialsCommand } = credentialsOfCommand(options, ofMount);
  const passphrase = passphraseSource(options.passphraseFile, options.passphraseCommand) ?? new GivenOptions(optionLayers()).passphrase;
  return {
    dataAddr: dataAddresses.map(formatAddress).join(","),
    tenant,
    ...(credentials === null ? {} : { credentials }),
    ...(credentialsCommand === null ? {} : { credentialsCommand }),
    ...(passphrase === null ? {} : "file" in passphrase ? { passphraseFile: passphrase.file } : { passphraseCommand: passphrase.command }),
  };
}

/** @throws CommandError, TransportError, NodeError */
export async function findSnapshot({ node, ns, argument }: Target, name: string): Promise<Snapshot> {
  const snapshot = (await snapshotsOf(node, ns)).find((other) => other.name === name);
  if (snapshot === undefined)
    throw new CommandError(ExitStatus.failure, `${name}: no such snapshot; see: kiseki snapshot list ${argument}`);
  return snapshot;
}

/** @throws CommandError */
export function requireLive({ mount }: Target): void {
  if (mount?.isSnapshot === true)
    throw new CommandError(ExitStatus.failure, `${mount.mountpoint}: shows a snapshot; give a mount of the live namespace`);
}

/** The node recalls only the batches of mounts. This adds the writes to files that are still open on the command's mount. @throws CommandError */
export async function flushMount(target: Target): Promise<void> {
  const failure = await tryFlush(target);
  if (failure === null) return;
  const remedy = "nothing was changed; to do without the mount's recent writes, give kiseki://NAMESPACE in place of the path";
  throw new CommandError(ExitStatus.failure, `${failure}; ${remedy}`);
}

/** Flushes like flushMount, and returns the reason of a failure, or null. */
export async function tryFlush({ mount }: Target): Promise<string | null> {
  const entry = mount === null ? null : mountAt(mount.mountpoint);
  if (entry === null) return null;
  return await flushOrReportLoss(entry).then(
    (ended) => (ended === null ? null : `${entry.mountpoint}: ${ended}`),
    (error: unknown) => messageOf(error).split(STAYS_MOUNTED)[0] ?? "",
  );
}
