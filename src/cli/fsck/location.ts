/** Implements `kiseki fsck` for a kiseki:// location. A whole namespace is checked without opening its root, which may be corrupt. */
import { type CheckJob, LOST_DIRECTORY } from "#client/admin/fsck.ts";
import { toolConfig } from "#client/assembly/open-tool-client.ts";
import { requireMaster } from "#client/crypto/credentials.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { RESERVED_NAME } from "#client/fs/posix/vfs.ts";
import { numberOf } from "#client/fs/volume-table.ts";
import { reasonOf } from "#client/sync/failures.ts";
import { followLinks } from "#client/sync/follow-links.ts";
import { formatLocation, type GivenLocation, type Location, parseGivenLocation } from "#client/sync/location.ts";
import { type OpenNamespaces, openNamespaces } from "#client/sync/open-locations.ts";
import { PRIVATE_DIRECTORY } from "#client/sync/tree.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { createLogger } from "#common/log.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { MIB } from "#common/protocol/limits.ts";
import { snapshotAddress } from "#common/protocol/model/snapshots.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { findSnapshot, type Target, withTarget } from "../snapshot/target.ts";
import type { FsckOptions } from "./options.ts";
import { check, type Naming } from "./run.ts";

/** The memory budget for the client that only resolves the path or creates lost+found. */
const MEMORY_BYTES = 32 * MIB;

/** @throws CommandError, CredentialsError, TransportError, NodeError, FsError */
export async function fsckLocation(text: string, options: FsckOptions & NodeOptions): Promise<void> {
  const given = parseGivenLocation(text);
  if (options.repair === true && given.snapshot !== null)
    throw usageError(`${text}: a snapshot cannot be repaired; run the check without --repair`);
  await withTarget(given, options, async (target) => {
    requireMaster(options.credentials ?? text, target.credentials);
    const ns = given.snapshot === null ? target.ns : snapshotAddress(target.ns, (await findSnapshot(target, given.snapshot)).id);
    const top = given.path.length === 0 ? null : await inodeAt(target, given);
    const makeLostDirectory = async (): Promise<void> => {
      await using namespaces = await open(target, given, false);
      await namespaces.createDirectory({ ...given, path: [LOST_DIRECTORY] }, PRIVATE_DIRECTORY);
    };
    await check({ ...accessOf(target), namespaces: [ns], top, makeLostDirectory }, namingOf(given), options);
  });
}

/** Each client overwrites its KEK. */
function accessOf({ connection, credentials }: Target): Pick<CheckJob, "dataAddresses" | "credentials"> {
  return {
    dataAddresses: parseAddresses(connection.dataAddr) ?? [],
    credentials: { ...credentials, kek: new Uint8Array(credentials.kek) },
  };
}

function open(target: Target, location: Location, readOnly: boolean): Promise<OpenNamespaces> {
  const tool = { ...accessOf(target), log: createLogger("fatal"), memoryBytes: MEMORY_BYTES };
  const config = { ...toolConfig(tool), readOnly };
  return openNamespaces({ ...tool, config, createsRoots: false, stop: new AbortController().signal }, [location]);
}

async function inodeAt(target: Target, given: GivenLocation): Promise<number> {
  await using namespaces = await open(target, given, true);
  try {
    const { location } = await followLinks(namespaces, given, true);
    if (location.path[0] !== RESERVED_NAME) return numberOf((await namespaces.resolve(location)).ino);
  } catch (error) {
    if (!(error instanceof FsError)) throw error;
    throw new CommandError(ExitStatus.failure, `${formatLocation(given)}: ${reasonOf(error)}; check the whole namespace`, { cause: error });
  }
  throw usageError(`${formatLocation(given)}: fsck does not check ${RESERVED_NAME}; give kiseki://NAMESPACE@SNAPSHOT`);
}

function namingOf(given: Location): Naming {
  return {
    root: formatLocation({ ...given, path: [] }),
    pathOf: ({ snapshot, path }) =>
      path === null ? null : formatLocation({ ...given, snapshot: snapshot ?? given.snapshot, path: path.split("/").filter(Boolean) }),
  };
}
