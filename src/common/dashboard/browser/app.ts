/** The dashboard's script: polls /data every two seconds, and renders it. */
import type { PageBanner, PageData, PageSample } from "../page-data.ts";
import { Chart } from "./chart.ts";
import { bytes, count, duration, milliseconds } from "./format.ts";
import { tableElement } from "./table.ts";
import { type Charts, TimeSeries } from "./time-series.ts";

const ASK_EVERY_MS = 2_000;
const RESPONSE_TIMEOUT_MS = 10_000;
const THEMES = ["system", "light", "dark"] as const;

function find(id: string): HTMLElement {
  const element = document.getElementById(id);
  if (element === null) throw new Error(`no element ${id}`);
  return element;
}

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
let theme: (typeof THEMES)[number] = "system";
let charts: Readonly<Record<keyof Charts, Chart>> | null = null;
let series: TimeSeries | null = null;
let shownTables = "";

function applyTheme(): void {
  const isDark = theme === "system" ? prefersDark.matches : theme === "dark";
  document.documentElement.dataset.theme = isDark ? "dark" : "light";
  find("theme").textContent = `Theme: ${theme}`;
  for (const chart of Object.values(charts ?? {})) chart.draw();
}

function makeCharts({ kind, space }: PageData): Readonly<Record<keyof Charts, Chart>> {
  const percent = (value: number): string => `${value.toFixed(0)} %`;
  const scope = `this ${kind}`;
  const made = {
    throughput: new Chart(scope, { title: "Throughput", lines: ["read", "written"], text: (value) => `${bytes(value)}/s`, inBytes: true }),
    latency: new Chart(scope, {
      title: kind === "mount" ? "Latency of filesystem calls" : "Latency of requests",
      lines: ["p50", "p99"],
      text: milliseconds,
      isLogarithmic: true,
    }),
    cache:
      kind === "mount"
        ? new Chart(scope, { title: "Cache hit rate", lines: ["hits"], text: percent, max: 100 })
        : new Chart(scope, { title: "Requests", lines: ["per second"], text: count, max: 4 }),
    space: new Chart(scope, { title: "Space in use", lines: space.map(({ name }) => name), text: percent, max: 100 }),
  };
  find("charts").append(...Object.values(made).map(({ element }) => element));
  return made;
}

function show(data: PageData, history: readonly PageSample[], askedAtMs: number): void {
  const atMs = Date.now();
  // A new node gains a space series with its first tenant. One that loses a series keeps its charts, with their points.
  if (series !== null && series.charts.space.length < data.space.length + 1) {
    series = charts = null;
    find("charts").replaceChildren();
  }
  series ??= new TimeSeries(data);
  charts ??= makeCharts(data);
  series.addHistory(history, askedAtMs);
  series.add(data, atMs);
  for (const [name, chart] of Object.entries(charts)) chart.show(series.charts[name as keyof Charts]);
  document.title = `${data.name} · kiseki`;
  find("kind").textContent = data.kind;
  find("name").textContent = `${data.name} · version ${data.version} · up for ${duration(atMs - data.startedAt)}`;
  showBanner(data);
  // Do not redraw unchanged tables: the user may be scrolling or selecting.
  const tables = JSON.stringify(data.tables);
  if (tables === shownTables) return;
  shownTables = tables;
  const focused = document.activeElement?.getAttribute("aria-label");
  const scrolled = [...document.querySelectorAll("#tables .scroll")].map(({ scrollLeft }) => scrollLeft);
  find("tables").replaceChildren(...data.tables.map(tableElement));
  for (const [i, element] of document.querySelectorAll<HTMLElement>("#tables .scroll").entries()) {
    element.scrollLeft = scrolled[i] ?? 0;
    if (element.getAttribute("aria-label") === focused) element.focus({ preventScroll: true });
  }
}

function showBanner({ problems, warnings, notes = [], backupAgeMs = null }: PageBanner): void {
  const backup = backupAgeMs === null ? [] : [`The last good full backup began ${duration(backupAgeMs)} ago.`];
  find("banner").dataset.state = problems.length > 0 ? "bad" : warnings.length > 0 ? "warning" : "good";
  const allClear = notes.length === 0 ? "All is well." : "This node knows of no problem.";
  setLines("health", problems.length + warnings.length === 0 ? [allClear] : problems);
  setLines("warnings", warnings);
  setLines("notes", [...notes, ...backup]);
}

/** Updates the text only on a change, because a screen reader announces it. */
function setLines(id: string, lines: readonly string[]): void {
  const [element, text] = [find(id), lines.join("\n")];
  if (element.textContent !== text) element.textContent = text;
}

async function fetchJson<T>(path: string): Promise<T> {
  const response = await fetch(path, { signal: AbortSignal.timeout(RESPONSE_TIMEOUT_MS) });
  if (!response.ok) throw new Error(`HTTP status ${response.status}`);
  return (await response.json()) as T;
}

async function ask(): Promise<void> {
  try {
    const askedAtMs = Date.now();
    const history = series === null ? await fetchJson<PageSample[]>("history") : [];
    show(await fetchJson<PageData>("data"), history, askedAtMs);
  } catch (error) {
    series?.gap(Date.now());
    showBanner({ problems: [`No response: the process has exited or the network is down. (${(error as Error).message})`], warnings: [] });
  }
  setTimeout(() => void ask(), ASK_EVERY_MS);
}

find("theme").addEventListener("click", () => {
  theme = THEMES[(THEMES.indexOf(theme) + 1) % THEMES.length] ?? "system";
  applyTheme();
});
prefersDark.addEventListener("change", applyTheme);
applyTheme();
void ask();
