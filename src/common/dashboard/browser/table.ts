/** A dashboard table. Cells are set as text, because clients control their content. */
import type { PageColumn, PageTable } from "../page-data.ts";
import { bytes, count, duration } from "./format.ts";

/** The used fraction that counts as nearly full, as in the alerts of contrib/prometheus. */
const NEARLY_FULL = 0.9;

function text(value: string | number | null, unit: PageColumn["unit"]): string {
  if (value === null) return "–";
  if (typeof value === "string") return value;
  if (unit === "bytes") return bytes(value);
  if (unit === "share") return `${(100 * value).toFixed(1)} %`;
  if (unit === "fill") return `${Math.floor(100 * value)} %${value >= 1 ? ", full" : value > NEARLY_FULL ? ", nearly full" : ""}`;
  return unit === "ago" ? `${duration(value)} ago` : count(value);
}

function make<K extends keyof HTMLElementTagNameMap>(tag: K, content = "", className = ""): HTMLElementTagNameMap[K] {
  const element = document.createElement(tag);
  element.textContent = content;
  if (className !== "") element.className = className;
  return element;
}

export function tableElement({ title, empty, columns, rows }: PageTable): HTMLElement {
  const section = make("section");
  section.append(make("h2", title));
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
