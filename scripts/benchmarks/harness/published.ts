/** Reads the tables of BENCHMARKS.md. The README and the chart follow from them, so that each table can be measured on its own day. */
import { sectionOf } from "./report.ts";

export interface Published {
  /** The subject whose speed the ratios give. */
  readonly base: string;
  readonly peers: readonly string[];
  /** Each row's median ratios of the base to a peer, by the peers that ran it. */
  readonly rows: ReadonlyMap<string, ReadonlyMap<string, number>>;
  /** Each peer's geometric mean, and the number of rows in which the base is slower. */
  readonly standings: ReadonlyMap<string, { readonly mean: string; readonly slower: string }>;
}

/** The cells of a Markdown table's lines, without the line of alignments. */
function cellsOf(table: string): string[][] {
  const lines = table.split("\n").filter((line) => line.startsWith("| "));
  return lines.map((line) => line.slice("| ".length, -" |".length).split(" | "));
}

/** Reads what tableOf() and summaryOf() have written into a section of `page`. @throws Error if it lacks that section */
export function publishedTable(page: string, name: string): Published {
  const [[head = [], ...lines] = [], [, ...summary] = []] = sectionOf(page, name).trim().split("\n\n").map(cellsOf);
  const standings = new Map(summary.map(([peer = "", mean = "", , , slower = ""]) => [peer, { mean, slower }]));
  const [, , base = ""] = head;
  const peers = [...standings.keys()];
  const ratiosOf = (cells: readonly string[]): Map<string, number> => {
    const medians = peers.map(
      (peer) => [peer, Number.parseFloat(cells[head.indexOf(`${base} ÷ ${peer}`)]?.replaceAll(",", "") ?? "")] as const,
    );
    return new Map(medians.filter(([, median]) => !Number.isNaN(median)));
  };
  return { base, peers, rows: new Map(lines.map((cells) => [cells[0] ?? "", ratiosOf(cells)])), standings };
}
