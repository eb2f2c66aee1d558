/** A dashboard table. Cells are set as text, because clients control their content. */
import type { PageColumn, PageTable } from "../page-data.ts";
import { NEARLY_FULL } from "../thresholds.ts";
import { heading, make } from "./elements.ts";
import { bytes, count, duration } from "./format.ts";

function text(value: string | number | null, unit: PageColumn["unit"]): string {
  if (value === null) return "–";
  if (typeof value === "string") return value;
  if (unit === "bytes") return bytes(value);
  if (unit === "share") return `${(100 * value).toFixed(1)} %`;
  if (unit === "fill") return `${Math.floor(100 * value)} %${value >= 1 ? ", full" : value > NEARLY_FULL ? ", nearly full" : ""}`;
  return unit === "ago" ? `${duration(value)} ago` : count(value);
}

export function tableElement({ title, scope, empty, columns, rows }: PageTable): HTMLElement {
  const section = make("section");
  section.append(heading(title, scope));
  if (rows.length === 0) {
    section.append(make("p", empty, "empty"));
    return section;
  }
  const table = make("table", "", "rows");
  const classOf = ({ unit }: PageColumn): string => (unit === "text" || unit === "ago" ? "" : "number");
  const head = table.createTHead().insertRow();
  for (const column of columns) {
    const cell = make("th", column.name, classOf(column));
    cell.scope = "col";
    head.append(cell);
  }
  const body = table.createTBody();
  for (const row of rows) {
    const line = body.insertRow();
    for (const [i, column] of columns.entries()) {
      const value = row[i] ?? null;
      const cell = make("td", text(value, column.unit), classOf(column));
      // A phone shows the name beside each cell.
      cell.dataset.name = column.name;
      cell.classList.toggle("bad", column.unit === "fill" && Number(value) > NEARLY_FULL);
      line.append(cell);
    }
  }
  // A table wider than the screen scrolls separately, also by keyboard.
  const scroll = make("div", "", "scroll");
  scroll.tabIndex = 0;
  scroll.setAttribute("role", "region");
  scroll.setAttribute("aria-label", title);
  scroll.append(table);
  section.append(scroll);
  return section;
}
