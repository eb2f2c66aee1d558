import { compactedSchema } from "#client/control/user-commands.ts";
import { printablePath } from "#common/process/printable.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import { forEachPlace } from "../shared/places/each-place.ts";
import { type MeasuredEntry, withPhysicalSizes } from "../shared/places/physical-sizes.ts";
import type { Place, TreeEntry } from "../shared/places/place.ts";
import { HardLinks, reportEntry } from "../shared/places/tree-entries.ts";

const REASONS: Readonly<Record<string, string>> = {
  EBUSY: "another mount is writing the file, or this one has staged it; try again later",
  EDQUOT: "the quota has no space for a copy of the live bytes; free 4 MiB or raise the quota, and try again",
  ENOSPC: "the storage node has no space for a copy of the live bytes; free 4 MiB, and try again",
  EROFS: "the mount is read-only; use one that is writable",
  EIO: "input/output error; check the file with kiseki fsck --data",
};

interface CompactOptions extends Partial<NodeOptions> {
  readonly json?: boolean;
}

/** The field names are those of the JSON. */
interface Report {
  files: number;
  compacted: number;
  copiedBytes: number;
  freedBytes: number;
  sharedBytes: number;
}

/** A path that fails is reported, and the others are still compacted. */
export async function compact(paths: readonly string[], { json = false, ...connection }: CompactOptions): Promise<void> {
  await forEachPlace(paths, connection, { follow: true, writes: true }, async (place) => {
    const { path } = place.top;
    const report = await compactTree(place, json);
    process.stdout.write(`${json ? JSON.stringify({ path, ...report }) : `${printablePath(path)}: ${textOf(report)}`}\n`);
  });
}

async function compactTree(place: Place, isSilent: boolean): Promise<Report> {
  using progress = new ProgressLine("compact", isSilent);
  const report: Report = { files: 0, compacted: 0, copiedBytes: 0, freedBytes: 0, sharedBytes: 0 };
  const show = (bytes: number): void => progress.show(0, null, () => textOf({ ...report, copiedBytes: report.copiedBytes + bytes }));
  for await (const file of filesAt(place, [place.top], new HardLinks())) {
    report.files++;
    if (file.isSparse === true) await compactFile(place, file, report, show);
    show(0);
  }
  return report;
}

async function* filesAt(place: Place, entries: readonly TreeEntry[], links: HardLinks): AsyncGenerator<MeasuredEntry> {
  for (const entry of await withPhysicalSizes(place, entries)) {
    if (entry.stat.isDirectory()) for await (const page of place.pagesOf(entry)) yield* filesAt(place, page, links);
    else if (entry.stat.isFile() && links.isFirst(entry.stat)) yield entry;
  }
}

async function compactFile(place: Place, file: TreeEntry, report: Report, onCopied: (bytes: number) => void): Promise<void> {
  using channel = place.channelTo(file);
  const command = { command: "compact", path: channel.relative(file), job: crypto.randomUUID() } as const;
  const result = await channel.send(command, compactedSchema, ({ done }) => onCopied(done));
  if ("code" in result) {
    reportEntry(file.path, result.code, REASONS[result.code]);
    return;
  }
  if (result.scatteredBytes !== undefined) {
    const left = `${printablePath(file.path)}: ${humanBytes(result.scatteredBytes)} were not put in order`;
    process.stderr.write(`kiseki: warning: ${left}; try again when four times as much is free, and no application needs that space\n`);
  }
  if (result.copiedBytes > 0) report.compacted++;
  report.copiedBytes += result.copiedBytes;
  report.freedBytes += result.freedBytes;
  report.sharedBytes += result.sharedBytes;
}

function textOf({ files, compacted, copiedBytes, freedBytes, sharedBytes }: Report): string {
  const shared = sharedBytes === 0 ? "" : `; snapshots or copies keep ${humanBytes(sharedBytes)}`;
  const bytes = `copied ${humanBytes(copiedBytes)}, freed ${humanBytes(freedBytes)}`;
  return `compacted ${humanCount(compacted)} of ${counted(files, "file")}, ${bytes}${shared}`;
}
