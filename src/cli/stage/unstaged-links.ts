/** The warning that names the symbolic links of a staged dataset whose targets were not staged. */
import type { ReportedProgress } from "#client/control/control.ts";
import { printable } from "#common/process/printable.ts";
import { counted } from "../shared/output/quantities.ts";

const REASONS: Readonly<Record<string, string>> = {
  outside: "is outside the namespace",
  dangling: "does not exist",
  loop: "leads through too many symbolic links",
  ancestor: "contains the dataset; stage it instead",
};

export function warnOfUnstagedLinks(dataset: string, links: ReportedProgress["unstagedLinks"]): void {
  if (links === undefined) return;
  const lines = links.first.map(
    ({ path, target, reason }) => `${path}: not staged: its target ${target} ${REASONS[reason] ?? "was skipped"}`,
  );
  if (links.count > lines.length)
    lines.push(`${dataset}: not staged: the targets of ${counted(links.count - lines.length, "more symbolic link")}`);
  for (const line of lines) process.stderr.write(`kiseki: ${printable(line)}\n`);
}
