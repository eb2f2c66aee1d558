/** The README's table: kiseki's speed as a ratio to each other filesystem's. */
import { comparedFigures, markdownTable, standingOf } from "./report.ts";
import type { Measured } from "./results.ts";

/** Both map a name in BENCHMARKS.md to the README's words. */
const PEERS = { "ceph-fuse": "ceph-fuse", gocryptfs: "gocryptfs", passthrough_ll: "unencrypted FUSE in C", ext4: "local ext4" };
const ROWS = {
  "staged-epoch-110k": "first epoch over staged images of 110 KB",
  "epoch-cold-110k": "the same without staging",
  "small-create": "creating files of 4 KiB",
  "append-nosync": "appends of 512 bytes",
};

/** @throws Error if neither table has one of the README's rows */
export function headlineOf(training: Measured, general: Measured, subject: string): string {
  const peers = Object.keys(PEERS);
  const single = Object.entries(ROWS).map(([name, label]) => {
    const row = [...training.rows, ...general.rows].find((each) => each.name === name);
    if (row === undefined) throw new Error(`the README shows the row ${name}, which was not measured`);
    // All of the row's samples decide its rounding, so that the ratio to ext4 equals that of BENCHMARKS.md.
    const ratioTo = (peer: string): string =>
      comparedFigures([row.values[peer], row.values[subject], ...Object.values(row.values)]).ratios[1] ?? "";
    return [label, ...peers.map(ratioTo)];
  });
  const standings = peers.map((peer) => standingOf(general, subject, peer));
  return markdownTable(
    ["workload", ...Object.values(PEERS)],
    [
      ...single,
      [`${general.rows.length} general workloads, geometric mean`, ...standings.map(({ mean }) => mean)],
      ["how many of them kiseki loses by over 10 %", ...standings.map(({ slower }) => String(slower))],
    ],
  );
}
