/** Implements `kiseki compact`. It keeps no state: a compacted file is skipped, so a new run resumes an interrupted one. */
import { failureOf } from "#client/assembly/error-messages.ts";
import { compactedSchema } from "#client/control/user-commands.ts";
import { reportFailure } from "#common/process/failure.ts";
import { printablePath } from "#common/process/printable.ts";
import { CommandChannel } from "../shared/mounts/command-channel.ts";
import { mountedPath } from "../shared/mounts/mounted-path.ts";
import { type MeasuredEntry, withPhysicalSizes } from "../shared/mounts/physical-sizes.ts";
import { entriesOf, HardLinks, reportEntry, type TreeEntry } from "../shared/mounts/tree-entries.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import type { CompactOptions } from "./options.ts";

const REASONS: Readonly<Record<string, string>> = {
  EBUSY: "another mount is writing the file, or this one has staged it; try again later",
  EDQUOT: "the quota has no space for a copy of the live bytes; free 4 MiB or raise the quota, and try again",
  ENOSPC: "the storage node has no space for a copy of the live bytes; free 4 MiB, and try again",
  EROFS: "the mount is read-only; use one that is writable",
  EIO: "input/output error; check the file with kiseki fsck --data",
};

/** The field names are those of the JSON. */
interface Report {
  files: number;
  compacted: number;
  copiedBytes: number;
  freedBytes: number;
  sharedBytes: number;
}

/** A path that fails is reported, and the others are still compacted. */
export function compact(paths: readonly string[], { json = false }: CompactOptions): void {
  for (const text of paths) {
    try {
      const top = mountedPath(text, { follow: true });
      const report = compactTree(top, json);
      process.stdout.write(`${json ? JSON.stringify({ path: top.path, ...report }) : `${printablePath(top.path)}: ${textOf(report)}`}\n`);
    } catch (error) {
      process.exitCode = reportFailure(failureOf(error));
    }
  }
}

function compactTree(top: TreeEntry, isSilent: boolean): Report {
  using progress = new ProgressLine("compact", isSilent);
  const report: Report = { files: 0, compacted: 0, copiedBytes: 0, freedBytes: 0, sharedBytes: 0 };
  const show = (bytes: number): void => progress.show(0, null, () => textOf({ ...report, copiedBytes: report.copiedBytes + bytes }));
  for (const file of filesAt([top], new HardLinks())) {
    report.files++;
    if (file.isSparse === true) compactFile(file, report, show);
    show(0);
  }
  return report;
}

function* filesAt(entries: Iterable<TreeEntry>, links: HardLinks): Generator<MeasuredEntry> {
  for (const entry of withPhysicalSizes(entries)) {
    if (entry.stat.isDirectory()) yield* filesAt(entriesOf(entry), links);
    else if (entry.stat.isFile() && links.isFirst(entry.stat)) yield entry;
  }
}

function compactFile(file: TreeEntry, report: Report, onCopied: (bytes: number) => void): void {
  using channel = new CommandChannel(file);
  const command = { command: "compact", path: channel.relative(file), job: crypto.randomUUID() } as const;
  const result = channel.send(command, compactedSchema, ({ done }) => onCopied(done));
  if ("code" in result) {
    reportEntry(file.path, result.code, REASONS[result.code]);
    return;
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
