/** Implements `kiseki fsck`. It runs as a separate client, concurrently with the mount and with the mount's credentials. */

import { type CheckJob, type CheckResult, checkTenant, LOST_DIRECTORY, type Problem } from "#client/admin/fsck.ts";
import { findAndUnlock } from "#client/assembly/open-credentials.ts";
import { requireMaster } from "#client/crypto/credentials.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import { createLogger } from "#common/log.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { passphraseSource } from "#common/process/passphrase.ts";
import { printable, printablePath } from "#common/process/printable.ts";
import { formatAddress } from "#common/protocol/address.ts";
import { pathText } from "#common/protocol/codec/path-text.ts";
import { parseSnapshotAddress } from "#common/protocol/model/snapshots.ts";
import { credentialsOfCommand } from "../shared/mounts/mount-credentials.ts";
import { createDirectoryAt, type MountedPlace, mountedPlace, pathInMount } from "../shared/mounts/mounted-place.ts";
import { requireTenant } from "../shared/options/tenant-name.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import type { FsckOptions } from "./options.ts";

/** An estimate for the progress bar: the inode and its name. */
const RECORDS_PER_INODE = 2;

/** `namedNode` is the address of the node in --data-dir, or null. @throws CommandError, CredentialsError, TransportError, NodeError, FsError */
export async function fsckCommand(
  mountpoint: string,
  path: string | undefined,
  options: FsckOptions,
  namedNode: string | null,
): Promise<void> {
  const place = await mountedPlace(mountpoint, path);
  if (place.isInSnapshots)
    throw usageError(`${printable(path ?? mountpoint)}: fsck does not check .kiseki/snapshots; check a mount with -o snapshot=NAME`);
  if (options.repair === true && place.namespaces?.some((ns) => parseSnapshotAddress(ns) !== null) === true)
    throw usageError(`${place.mountpoint}: a snapshot cannot be repaired; run the check without --repair`);
  if (options.repair === true && namedNode !== null && !place.dataAddresses.map(formatAddress).includes(namedNode))
    throw usageError(`${place.mountpoint}: not a mount of the node at ${namedNode}; omit --data-dir, or give kiseki://NAMESPACE`);
  const passphrase = passphraseSource(options.passphraseFile, options.passphraseCommand) ?? new GivenOptions(optionLayers()).passphrase;
  const { path: file, credentials } = await findAndUnlock({
    ...credentialsOfCommand(options, place.credentials),
    tenant: place.tenant,
    passphrase,
  });
  requireMaster(file, credentials);
  requireTenant(file, credentials, place.tenant);
  if (path === undefined && place.top !== null && place.subdir !== "/")
    process.stderr.write(
      `kiseki: warning: only subdir ${printable(place.subdir)} is checked; to find files that have lost their name, check a mount without it\n`,
    );
  const { dataAddresses, namespaces, top } = place;
  const makeLostDirectory = (namespace: string): Promise<void> => createDirectoryAt(place, namespace, LOST_DIRECTORY);
  await check(
    { dataAddresses, credentials, namespaces, top, makeLostDirectory },
    { root: place.mountpoint, pathOf: (problem) => pathOf(place, problem) },
    options,
  );
}

/** How the report names the checked tree and its files. */
export interface Naming {
  readonly root: string;
  pathOf(problem: Problem): string | null;
}

type Subject = Pick<CheckJob, "dataAddresses" | "credentials" | "namespaces" | "top" | "makeLostDirectory">;

/** Prints the result. @throws as fsckCommand, also if it finds a problem */
export async function check(subject: Subject, naming: Naming, options: FsckOptions): Promise<void> {
  const stop = untilStopped();
  using line = new ProgressLine("fsck", options.json === true);
  const result = await checkTenant({
    ...subject,
    log: createLogger("fatal"),
    withData: options.data === true,
    withSnapshots: options.snapshots,
    repairs: options.repair === true,
    stop,
    onProgress: ({ namespace, inodes, records, bytesRead }) =>
      line.show(records, RECORDS_PER_INODE * inodes, () => {
        const read = bytesRead === 0 ? "" : `, ${humanBytes(bytesRead)} read`;
        return `${namespace}: ${counted(records, "record")}, ${humanCount(inodes)} files and directories${read}`;
      }),
  });
  line[Symbol.dispose]();
  if (options.json === true) printJson(naming, result);
  else print(naming, result, options);
  if (stop.aborted) throw new CommandError(ExitStatus.failure, "interrupted; the check is incomplete");
  // The problems are already printed.
  if (result.problems.length > 0) throw new CommandError(ExitStatus.failure, "");
}

function pathOf(place: MountedPlace, { namespace, snapshot, path }: Problem): string | null {
  const root = snapshot === undefined ? "" : `/.kiseki/snapshots/${snapshot}/`;
  return path === null ? null : pathInMount(place, namespace, root + pathText(Buffer.from(path, "latin1")));
}

function printJson(naming: Naming, { inodes, bytesRead, problems }: CheckResult): void {
  for (const problem of problems) process.stdout.write(`${JSON.stringify({ ...problem, path: naming.pathOf(problem) })}\n`);
  const repaired = problems.filter(({ isRepaired }) => isRepaired).length;
  process.stdout.write(`${JSON.stringify({ mountpoint: naming.root, inodes, bytesRead, problems: problems.length, repaired })}\n`);
}

function print(naming: Naming, { inodes, bytesRead, problems }: CheckResult, { data, repair }: FsckOptions): void {
  for (const problem of problems) {
    const where = naming.pathOf(problem);
    const tree = problem.snapshot === undefined ? "" : `snapshot ${printable(problem.snapshot)} of `;
    const name = where === null ? `${naming.root}: inode ${problem.inode} of ${tree}namespace ${problem.namespace}` : printablePath(where);
    const linked = problem.kind === "lost" ? `, as /lost+found/inode-${problem.inode} of the namespace` : "";
    process.stdout.write(`${name}: ${problem.what}${problem.isRepaired ? `: repaired${linked}` : ""}\n`);
  }
  const looked = `${humanCount(inodes)} files and directories${data === true ? `, ${humanBytes(bytesRead)} of content` : ""}`;
  const repaired = problems.filter(({ isRepaired }) => isRepaired).length;
  const found =
    problems.length === 0
      ? "all is well"
      : `${humanCount(problems.length)} problems${repair === true ? `, ${humanCount(repaired)} of them repaired` : ""}`;
  process.stdout.write(`kiseki: ${printable(naming.root)}: ${looked}: ${found}\n`);
}
