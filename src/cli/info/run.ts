import type { FileInfo } from "#client/control/mount-view.ts";
import { printable, printablePath } from "#common/process/printable.ts";
import { parseSnapshotAddress } from "#common/protocol/model/snapshots.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import { forEachPlace } from "../shared/places/each-place.ts";

interface InfoOptions extends Partial<NodeOptions> {
  readonly json?: boolean;
}

/** A path that fails is reported, and the others are still shown. */
export async function info(paths: readonly string[], options: InfoOptions): Promise<void> {
  await forEachPlace(paths, options, {}, async (place) => {
    const { path } = place.top;
    const told = await place.info();
    process.stdout.write(
      `${options.json === true ? JSON.stringify({ path, ...told }) : linesOf(path, told, place.isMounted).join("\n")}\n`,
    );
  });
}

function leaseOf({ namespace, leased }: FileInfo): string {
  if (parseSnapshotAddress(namespace) !== null) return "not needed: a snapshot never changes";
  return leased ? "yes: the node notifies this mount before another mount's change takes effect" : "no";
}

function linesOf(path: string, told: FileInfo, isMounted: boolean): string[] {
  const ofMount = (line: string): string[] => (isMounted ? [line] : []);
  const { type, fileId, inode, namespace, size, entries } = told;
  const lines = [
    // The JSON output keeps "folder", because it is a released value.
    `${printablePath(path)}  ${type === "folder" ? "directory" : type}`,
    `  inode        ${inode} in namespace ${namespace}, file id ${fileId}`,
    ...ofMount(`  lease        ${leaseOf(told)}`),
    ...ofMount(`  open         ${told.openCount === 0 ? "no" : counted(told.openCount, "time")}`),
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
    ...ofMount(`  cached       ${humanBytes(told.memoryBytes)} in memory, ${humanBytes(told.diskBytes)} on disk`),
  ];
}
