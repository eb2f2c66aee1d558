/** Results as Markdown. */
import { geometricMean, type Measured, pairedRatio, spread } from "./results.ts";

/** A ratio between this and its inverse is within the noise of a shared machine, so the summary calls it neither a win nor a loss. */
const EVEN_RATIO = 0.9;

/** Below this spread, a third digit means something. */
const PRECISE_SPREAD = 0.02;

/** Nothing for a value that was not measured. */
export function figure(value: number, digits = 2): string {
  return Number.isFinite(value) ? value.toLocaleString("en", { maximumSignificantDigits: digits }) : "";
}

function ratio(value: number): string {
  return value >= 100 ? figure(value) : value.toPrecision(2);
}

/** The figures of one row, each with the quotient of the printed numbers, and their widest spread. */
export function comparedFigures(samples: readonly (readonly number[] | undefined)[]): {
  figures: string[];
  ratios: string[];
  spread: string;
} {
  const widest = Math.max(...samples.flatMap((values) => (values === undefined ? [] : [spread(values)])));
  const digits = widest < PRECISE_SPREAD ? 3 : 2;
  const rounded = samples.map((values) => Number(geometricMean(values).toPrecision(digits)));
  const quotients = rounded.map((value) => value / (rounded[0] ?? Number.NaN));
  return {
    figures: rounded.map((value) => figure(value, digits)),
    ratios: quotients.map((value) => (Number.isFinite(value) ? ratio(value) : "")),
    spread: `${Math.round(100 * widest)} %`,
  };
}

/** The first `textColumns` are aligned to the left. */
export function markdownTable(head: readonly string[], lines: readonly (readonly string[])[], textColumns = 1): string {
  const alignment = `|${head.map((_, column) => (column < textColumns ? "---" : "--:")).join("|")}|`;
  const line = (cells: readonly string[]): string => `| ${cells.join(" | ")} |`;
  return [line(head), alignment, ...lines.map(line)].join("\n");
}

export function tableOf({ subjects, rows }: Measured): string {
  const lines = rows.map(({ name, unit, values }) => {
    const { figures, ratios, spread } = comparedFigures(subjects.map((subject) => values[subject]));
    return [name, unit, ...figures.map((text, i) => (i === 0 || ratios[i] === "" ? text : `${text} (${ratios[i]})`)), spread];
  });
  return markdownTable(["row", "unit", ...subjects, "spread"], lines, 2);
}

/** How `subject` compares with `peer` in the rows that both ran: the mean ratio, and the number of rows with each outcome. */
export function standingOf(
  { rows }: Measured,
  subject: string,
  peer: string,
): { mean: string; faster: number; even: number; slower: number } {
  const ratios = rows.map(({ values }) => pairedRatio(values[subject], values[peer])).filter((value) => !Number.isNaN(value));
  const faster = ratios.filter((value) => value > 1 / EVEN_RATIO).length;
  const slower = ratios.filter((value) => value < EVEN_RATIO).length;
  return { mean: ratio(geometricMean(ratios)), faster, even: ratios.length - faster - slower, slower };
}

export function summaryOf(measured: Measured, subject: string): string {
  const lines = measured.subjects
    .filter((peer) => peer !== subject)
    .map((peer) => {
      const { mean, faster, even, slower } = standingOf(measured, subject, peer);
      return [peer, mean, ...[faster, even, slower].map(String)];
    });
  return markdownTable([`${subject} compared with`, "geometric mean", "rows faster", "within 10 %", "slower"], lines);
}

/** The binary under test next to the one that --against names. */
export function comparisonOf({ rows }: Measured, other: string): string {
  const pairs = rows.flatMap(({ name, unit, values, against }) =>
    Object.entries(against).map(([subject, those]) => ({ names: [name, subject, unit], these: values[subject], those })),
  );
  const lines = pairs.map(({ names, these, those }) => {
    const { figures, ratios, spread } = comparedFigures([those, these]);
    return [...names, ...figures, ratios[1] ?? "", spread];
  });
  const mean = geometricMean(pairs.map(({ these, those }) => pairedRatio(these, those)));
  return `${markdownTable(["row", "subject", "unit", other, "this build", "ratio", "spread"], lines, 3)}\n\ngeometric mean: ${mean.toFixed(2)}`;
}

/** Replaces the text between `<!-- NAME -->` and `<!-- end -->` for each name. @throws Error if the document lacks one */
export function withSections(document: string, sections: Readonly<Record<string, string>>): string {
  return Object.entries(sections).reduce((text, [name, content]) => {
    const marker = `<!-- ${name} -->`;
    const start = text.indexOf(marker);
    const end = text.indexOf("<!-- end -->", start);
    if (start < 0 || end < 0) throw new Error(`the document has no section ${marker}`);
    return `${text.slice(0, start)}${marker}\n\n${content}\n\n${text.slice(end)}`;
  }, document);
}
