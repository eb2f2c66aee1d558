/** The README's table: kiseki's speed as a ratio to each other filesystem's. */
import type { Published } from "./published.ts";
import { markdownTable, ratio } from "./report.ts";

/** The README's words for each peer of BENCHMARKS.md. */
const PEERS = {
  "ceph-fuse": "ceph-fuse",
  SeaweedFS: "SeaweedFS",
  gocryptfs: "gocryptfs",
  passthrough_ll: "unencrypted FUSE in C",
  ext4: "local ext4",
};
/** The README's words for the rows that it repeats. */
export const HEADLINE_ROWS = {
  "staged-epoch-110k": "first epoch over staged images of 110 KB",
  "epoch-cold-110k": "the same without staging",
  "small-create": "creating files of 4 KiB",
  "append-nosync": "appends of 512 bytes",
};

/** @throws Error if neither table has one of the README's rows */
export function headlineOf(training: Published, general: Published): string {
  const peers = Object.keys(PEERS);
  const single = Object.entries(HEADLINE_ROWS).map(([name, label]) => {
    const ratios = training.rows.get(name) ?? general.rows.get(name);
    if (ratios === undefined) throw new Error(`the README shows the row ${name}, which was not measured`);
    return [label, ...peers.map((peer) => ratio(ratios.get(peer) ?? Number.NaN))];
  });
  const standings = peers.map((peer) => general.standings.get(peer));
  return markdownTable(
    ["workload", ...Object.values(PEERS)],
    [
      ...single,
      [`${general.rows.size} general workloads, geometric mean`, ...standings.map((standing) => standing?.mean ?? "")],
      ["how many of them kiseki loses by over 10 %", ...standings.map((standing) => standing?.slower ?? "")],
    ],
  );
}
