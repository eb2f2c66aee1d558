/** A dot plot in SVG: each subject's speed in each row, as a ratio to the local disk, on a logarithmic axis. */
import type { Published } from "./published.ts";

/** The chart's measures, in pixels. */
const LAYOUT = { width: 820, left: 190, right: 20, top: 62, bottom: 44, rowHeight: 19, legendEntry: 120 };
/** Colours that colour-blind readers can tell apart, and a shape each for print. */
const MARKS = [
  '<circle r="5.5" fill="#0072b2"/>',
  '<rect x="-4" y="-4" width="8" height="8" fill="#d55e00"/>',
  '<path d="M0-5 5 4H-5z" fill="#009e73"/>',
  '<path d="M0-5 5 0 0 5-5 0z" fill="#cc79a7"/>',
  '<path d="M0 5 5-4H-5z" fill="#e69f00"/>',
];

/** The tables have the same base and the same first peer, which is the local disk. The first table has all other peers. */
export function chartOf(tables: readonly Published[]): string {
  const [base = "", ...peers] = tables[0]?.peers ?? [];
  const subjects = [tables[0]?.base ?? "", ...peers];
  const rows = tables
    .flatMap((table) => [...table.rows])
    .flatMap(([name, toPeers]) => {
      const toDisk = toPeers.get(base);
      return toDisk === undefined ? [] : [{ name, ratios: [toDisk, ...peers.map((peer) => toDisk / (toPeers.get(peer) ?? Number.NaN))] }];
    });
  const logs = rows.flatMap(({ ratios }) => ratios.filter(Number.isFinite).map(Math.log10));
  const [low, high] = [Math.floor(Math.min(...logs, -1)), Math.max(...logs, 0) + 0.1];
  const { width, left, right, top, bottom, rowHeight, legendEntry } = LAYOUT;
  const end = top + rows.length * rowHeight;
  const x = (log: number): number => Math.round(left + ((log - low) / (high - low)) * (width - left - right));
  const text = (at: number, y: number, anchor: string, content: string): string =>
    `<text x="${at}" y="${y}" text-anchor="${anchor}">${Bun.escapeHTML(content)}</text>`;
  const mark = (subject: number, at: number, y: number): string => `<g transform="translate(${at} ${y})">${MARKS[subject]}</g>`;

  const legend = subjects.flatMap((name, i) => [mark(i, left + i * legendEntry, 26), text(left + i * legendEntry + 12, 30, "start", name)]);
  const axis = Array.from({ length: Math.floor(high) - low + 1 }, (_, i) => low + i).flatMap((log) => [
    `<path d="M${x(log)} ${top - 12}V${end}" stroke="${log === 0 ? "#444" : "#ccc"}"/>`,
    text(x(log), end + 14, "middle", (10 ** log).toFixed(Math.max(0, -log))),
  ]);
  const dots = rows.flatMap(({ name, ratios }, row) => {
    const y = top + row * rowHeight;
    const marks = ratios.flatMap((ratio, i) => (Number.isFinite(ratio) ? [mark(i, x(Math.log10(ratio)), y)] : []));
    // The first subject is drawn last, so that no other hides it.
    return [text(left - 14, y + 4, "end", name), `<path d="M${left} ${y}H${width - right}" stroke="#eee"/>`, ...marks.toReversed()];
  });
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${end + bottom}" width="${width}" font-family="sans-serif" font-size="12">`,
    `<title>Speed as a ratio to ${base}</title>`,
    '<rect width="100%" height="100%" fill="#fff"/>',
    ...legend,
    ...axis,
    ...dots,
    text((left + width - right) / 2, end + 34, "middle", `speed as a ratio to ${base}; right is faster`),
    "</svg>\n",
  ].join("\n");
}
