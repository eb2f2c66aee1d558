/** Implements `kiseki info`. */

import { failureOf } from "#client/assembly/error-messages.ts";
import { type FileInfo, fileInfoSchema } from "#client/control/mount-view.ts";
import { reportFailure } from "#common/process/failure.ts";
import { printable, printablePath } from "#common/process/printable.ts";
import { parseSnapshotAddress } from "#common/protocol/model/snapshots.ts";
import { CommandChannel } from "../shared/mounts/command-channel.ts";
import { datasetPath, type LocatedPath, mountedPath } from "../shared/mounts/mounted-path.ts";
import { askMount, chosenMount, isForeign } from "../shared/mounts/running-mounts.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import type { InfoOptions } from "./options.ts";

/** A path that fails is reported, and the others are still shown. */
export async function info(paths: readonly string[], options: InfoOptions): Promise<void> {
  for (const text of paths) {
    try {
      const file = mountedPath(text);
      const { path, mount, stat } = file;
      const told = isForeign(file) ? askAsUser(file) : await askMount(chosenMount(mount.mountpoint), (client) => client.file(stat.ino));
      process.stdout.write(options.json === true ? `${JSON.stringify({ path, ...told })}\n` : `${linesOf(path, told).join("\n")}\n`);
    } catch (error) {
      process.exitCode = reportFailure(failureOf(error));
    }
  }
}

function askAsUser(file: LocatedPath): FileInfo {
  using channel = new CommandChannel(file);
  return channel.send({ command: "info", path: channel.relative(file), treePath: datasetPath(file) }, fileInfoSchema);
}

function leaseOf({ namespace, leased }: FileInfo): string {
  if (parseSnapshotAddress(namespace) !== null) return "not needed: a snapshot never changes";
  return leased ? "yes: the node notifies this mount before another mount's change takes effect" : "no";
}

function linesOf(path: string, told: FileInfo): string[] {
  const { type, fileId, inode, namespace, size, entries } = told;
  const lines = [
    `${printablePath(path)}  ${type}`,
    `  inode        ${inode} in namespace ${namespace}, file id ${fileId}`,
    `  lease        ${leaseOf(told)}`,
    `  open         ${told.openCount === 0 ? "no" : counted(told.openCount, "time")}`,
  ];
  if (entries !== null) lines.push(`  holds        ${counted(entries, "name")}`);
  if (told.staged !== null) lines.push(`  staged       in ${printable(told.staged)}`);
  if (type !== "file") return lines;
  const chunks = `${counted(told.chunks, "chunk")} of ${humanBytes(told.chunkBytes)}`;
  const inline = `${humanBytes(told.inlineBytes)} in its records`;
  const parts = [told.chunks > 0 || told.inlineBytes === 0 ? chunks : null, told.inlineBytes > 0 ? inline : null].filter(
    (part) => part !== null,
  );
  const repeated = told.repeatedBytes === 0 ? "" : `; ${humanBytes(told.repeatedBytes)} deduplicated`;
  const dirty = told.dirtyBytes === 0 ? "" : `; ${humanBytes(told.dirtyBytes)} not yet at the node`;
  return [
    ...lines,
    `  size         ${humanBytes(Number(size))} (${humanCount(Number(size))} bytes), of which ${humanBytes(told.allocatedBytes)} are allocated${dirty}`,
    `  stored       ${parts.join(", ")}; ${counted(told.fragments, "fragment")}, ${counted(told.regions, "region")}${repeated}`,
    `  cached       ${humanBytes(told.memoryBytes)} in memory, ${humanBytes(told.diskBytes)} on disk`,
  ];
}
