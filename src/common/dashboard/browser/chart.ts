/** One chart: themed, as wide as its container, and usable by keyboard. */
import uPlot from "uplot";
import { heading } from "./elements.ts";
import type { Series } from "./time-series.ts";

const HEIGHT_PX = 190;
/** Width of the y axis, enough for "999 MiB/s". */
const AXIS_PX = 78;
/** The time axis's height, and the width of one label. */
const TIME_AXIS_PX = 30;
const TIME_PX = 80;
const COLOURS = ["--a", "--b"];

/** The time axis spans at least a minute, and at most ten: a tab in the background polls rarely, and collects hours. */
const SPAN_MIN_SECONDS = 60;
const SPAN_MAX_SECONDS = 600;
/** Labels have whole seconds, so a finer step would repeat them. */
const TIME_STEPS = [5, 10, 15, 30, 60, 120, 300, 600];

/** The bounds of the time axis. uPlot would widen those of a single point before it asks, so they come from the data. */
const span = ({ data: [times = []] }: uPlot): [number, number] => {
  const end = times[times.length - 1] ?? Date.now() / 1_000;
  return [end - Math.min(Math.max(end - (times[0] ?? end), SPAN_MIN_SECONDS), SPAN_MAX_SECONDS), end];
};

const BYTE_STEPS = Array.from({ length: 50 }, (_, power) => 2 ** power);

/** The powers of ten that enclose the data. The bounds are null until there is data. */
const tens = (_plot: uPlot, low: number | null, high: number | null): [number, number] => {
  const [first, last] = [Math.floor(Math.log10(low ?? 1)), Math.ceil(Math.log10(high ?? 1))];
  return [10 ** first, 10 ** Math.max(last, first + 1)];
};

/** Omits a label at the left edge, where it would overlap the y axis. */
const timesOf = (plot: uPlot, times: number[]): string[] =>
  times.map((time) => (plot.valToPos(time, "x") < TIME_PX / 2 ? "" : timeOf(time)));

/** The indexes of the values without a neighbour. No line reaches them, so they are drawn as dots. */
const lonePoints = ({ data }: uPlot, line: number): number[] =>
  Array.from(data[line] ?? []).flatMap((value, i, all) => (value != null && all[i - 1] == null && all[i + 1] == null ? [i] : []));

/** Keeps only the ticks that are powers of ten. */
const onlyTens = (_plot: uPlot, steps: number[]): (number | null)[] =>
  steps.map((step) => (Math.abs(Math.log10(step) - Math.round(Math.log10(step))) < 1e-6 ? step : null));

/** Formats seconds since 1970 as a time of day, such as 16:32:05. */
const timeOf = (seconds: number): string => new Date(seconds * 1_000).toTimeString().slice(0, 8);

export interface ChartOptions {
  readonly title: string;
  readonly lines: readonly string[];
  readonly text: (value: number) => string;
  /** The axis extends at least to this value. */
  readonly max?: number;
  /** Whether the values are bytes. The axis then has steps that are powers of two, as the units are. */
  readonly inBytes?: boolean;
  /** A base-10 logarithmic axis, so that much smaller values stay visible. */
  readonly isLogarithmic?: boolean;
}

export class Chart {
  readonly element = document.createElement("section");
  readonly #options: ChartOptions;
  readonly #place = document.createElement("div");
  #plot: uPlot | null = null;
  #series: Series = [];

  constructor(scope: string, options: ChartOptions) {
    this.#options = options;
    this.#place.tabIndex = 0;
    this.#place.setAttribute("role", "group");
    this.#place.setAttribute("aria-label", `${options.title}: chart`);
    this.#place.addEventListener("keydown", (event) => this.#onKey(event));
    this.element.append(heading(options.title, scope), this.#place);
    new ResizeObserver(() => this.#plot?.setSize({ width: this.#place.clientWidth, height: HEIGHT_PX })).observe(this.element);
  }

  show(series: Series): void {
    this.#series = series;
    if (this.#plot === null) this.draw();
    else this.#plot.setData(series as uPlot.AlignedData);
  }

  /** Redraws from scratch, as after a theme change. */
  draw(): void {
    this.#plot?.destroy();
    const style = getComputedStyle(document.documentElement);
    const colour = (name: string): string => style.getPropertyValue(name).trim();
    const { lines, text, max = 0, inBytes = false, isLogarithmic = false } = this.#options;
    const linear: uPlot.Scale = { range: (_plot, _low, high) => [0, Math.max(max, (high ?? 0) * 1.1) || 1] };
    const axis = { stroke: colour("--soft"), grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false } };
    this.#plot = new uPlot(
      {
        width: this.#place.clientWidth,
        height: HEIGHT_PX,
        cursor: { y: false, sync: { key: "kiseki" }, drag: { x: false, y: false } },
        scales: { x: { range: span }, y: isLogarithmic ? { distr: 3, range: tens } : linear },
        axes: [
          { ...axis, size: TIME_AXIS_PX, space: TIME_PX, incrs: TIME_STEPS, values: timesOf },
          {
            ...axis,
            ...(isLogarithmic ? { filter: onlyTens, grid: { ...axis.grid, filter: onlyTens } } : {}),
            size: AXIS_PX,
            values: (_plot, values) => values.map((value) => (value === null ? "" : text(value))),
            ...(inBytes ? { incrs: BYTE_STEPS } : {}),
          },
        ],
        series: [
          { label: "Time", value: (_plot, at) => (at === null ? "now" : timeOf(at)) },
          ...lines.map((label, i) => ({
            label,
            stroke: colour(COLOURS[i] ?? "--a"),
            width: 2,
            points: { show: false, filter: lonePoints, fill: colour(COLOURS[i] ?? "--a") },
            value: (_plot: uPlot, value: number | null, at: number): string => this.#legend(value, at),
          })),
        ],
      },
      this.#series as uPlot.AlignedData,
      this.#place,
    );
  }

  /** Shows the newest value when there is no cursor. */
  #legend(value: number | null, line: number): string {
    const shown = value ?? (this.#plot?.cursor.idx == null ? this.#series[line]?.at(-1) : null);
    return shown == null ? "–" : this.#options.text(shown);
  }

  #onKey(event: KeyboardEvent): void {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    const plot = this.#plot;
    const times = this.#series[0] ?? [];
    if (plot === null) return;
    if (event.key === "Escape") plot.setCursor({ left: -10, top: -10 });
    if (step === undefined || times.length === 0) return;
    event.preventDefault();
    const at = Math.min(Math.max((plot.cursor.idx ?? times.length - 1) + step, 0), times.length - 1);
    plot.setCursor({ left: plot.valToPos(times[at] ?? 0, "x"), top: 0 });
  }
}
