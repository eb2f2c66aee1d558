/** Results as Markdown. */
import { isMeasured, type Measured, meanOf, pairedRatio, type Quartiles, quartilesOf } from "./results.ts";

/** A ratio between this and its inverse is within the noise of a shared machine, so the summary calls it neither a win nor a loss. */
const EVEN_RATIO = 0.9;

/** Nothing for a value that was not measured. */
export function figure(value: number, digits = 2): string {
  return Number.isFinite(value) ? value.toLocaleString("en", { maximumSignificantDigits: digits }) : "";
}

/** Two digits, and a third from 1 to 2, where the second one alone is a step of up to 10 %. Nothing for a ratio that was not measured. */
export function ratio(value: number): string {
  if (!Number.isFinite(value) || value === 0 || value >= 99.5) return figure(value);
  return value >= 0.995 && value < 1.995 ? value.toFixed(2) : value.toPrecision(2);
}

export function withQuartiles(quartiles: Quartiles): string {
  return isMeasured(quartiles) ? `${ratio(quartiles.median)} (${ratio(quartiles.low)}–${ratio(quartiles.high)})` : "";
}

/** The first `textColumns` are aligned to the left. */
export function markdownTable(head: readonly string[], lines: readonly (readonly string[])[], textColumns = 1): string {
  const alignment = `|${head.map((_, column) => (column < textColumns ? "---" : "--:")).join("|")}|`;
  const line = (cells: readonly string[]): string => `| ${cells.join(" | ")} |`;
  return [line(head), alignment, ...lines.map(line)].join("\n");
}

/** Each row has the base's median, its ratio to each peer, and each variant's ratio to the base. */
export function tableOf({ base, peers, variants, hasOnlyRatios, hasVariantFigures, rows }: Measured): string {
  const figures = hasOnlyRatios ? [] : [base, ...(hasVariantFigures ? variants : [])];
  const pairs = [...peers.map((peer) => [base, peer] as const), ...variants.map((variant) => [variant, base] as const)];
  const lines = rows.map(({ name, unit, values }) => {
    // A row that only a variant has run would otherwise have no figure at all.
    const cellOf = ([these, those]: readonly [string, string]): string =>
      base in values ? withQuartiles(pairedRatio(values[these], values[those])) : figure(quartilesOf(values[these]).median);
    const turns = Object.values(values)[0]?.length ?? 0;
    return [name, unit, ...figures.map((subject) => figure(quartilesOf(values[subject]).median)), ...pairs.map(cellOf), String(turns)];
  });
  return markdownTable(["row", "unit", ...figures, ...pairs.map((pair) => pair.join(" ÷ ")), "turns"], lines, 2);
}

/** How the base compares with `peer` in the rows that both ran: the mean ratio, and the number of rows with each outcome. */
function standingOf({ base, rows }: Measured, peer: string): { mean: string; faster: number; even: number; slower: number } {
  const ratios = rows.map(({ values }) => pairedRatio(values[base], values[peer])).filter(isMeasured);
  const faster = ratios.filter(({ median }) => median > 1 / EVEN_RATIO).length;
  const slower = ratios.filter(({ median }) => median < EVEN_RATIO).length;
  return { mean: ratio(meanOf(ratios).median), faster, even: ratios.length - faster - slower, slower };
}

export function summaryOf(measured: Measured): string {
  const lines = measured.peers.map((peer) => {
    const { mean, faster, even, slower } = standingOf(measured, peer);
    return [peer, mean, ...[faster, even, slower].map(String)];
  });
  return markdownTable([`${measured.base} compared with`, "geometric mean", "rows faster", "within 10 %", "slower"], lines);
}

/** The binary under test as a ratio to each one that --against names. */
export function comparisonOf({ base, variants, rows }: Measured, others: readonly string[]): string {
  const lines = rows.flatMap(({ name, unit, values, against }) =>
    [base, ...variants]
      .filter((subject) => subject in values)
      .map((subject) => [
        name,
        subject,
        unit,
        ...others.map((other) => withQuartiles(pairedRatio(values[subject], against[other]?.[subject]))),
      ]),
  );
  return markdownTable(["row", "subject", "unit", ...others.map((other) => `this build ÷ ${other}`)], lines, 3);
}

/** Where the text between `<!-- NAME -->` and `<!-- end -->` starts and ends. @throws Error if the document lacks that section */
function boundsOf(document: string, name: string): [number, number] {
  const marker = `<!-- ${name} -->`;
  const start = document.indexOf(marker);
  const end = document.indexOf("<!-- end -->", start);
  if (start < 0 || end < 0) throw new Error(`the document has no section ${marker}`);
  return [start + marker.length, end];
}

export function sectionOf(document: string, name: string): string {
  return document.slice(...boundsOf(document, name));
}

/** Replaces the text of each named section. @throws Error if the document lacks one */
export function withSections(document: string, sections: Readonly<Record<string, string>>): string {
  return Object.entries(sections).reduce((text, [name, content]) => {
    const [start, end] = boundsOf(text, name);
    return `${text.slice(0, start)}\n\n${content}\n\n${text.slice(end)}`;
  }, document);
}
