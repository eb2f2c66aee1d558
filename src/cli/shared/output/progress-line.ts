/** Shows a long command's progress on standard error: a bar on a terminal, otherwise a line every few seconds. */
import { type Params, SingleBar } from "cli-progress";

const BAR_WIDTH = 30;
/** If the bar would be narrower than this, the text alone is shown. */
const BAR_WIDTH_MIN = 5;
/** Columns reserved for the text. The bar shrinks first. */
const TEXT_WIDTH = 50;
/** The width that is assumed for a terminal that does not report its width. */
const COLUMNS_DEFAULT = 80;
/** The interval between lines without a terminal. */
const LINE_INTERVAL_MS = 5_000;

/** The bar's payload: whether the total is known, and the text, most important part first. */
interface Shown {
  readonly isKnown: boolean;
  readonly text: () => string;
}

export class ProgressLine implements Disposable {
  readonly #what: string;
  readonly #bar: SingleBar | null;
  #isStarted = false;
  #nextMs = performance.now() + LINE_INTERVAL_MS;

  /** `what`, such as "backup", prefixes each line without a terminal. `isSilent` suppresses all progress, for --json. */
  constructor(what: string, isSilent: boolean) {
    this.#what = what;
    this.#bar = process.stderr.isTTY && !isSilent ? newBar() : null;
    if (isSilent) this.#nextMs = Number.POSITIVE_INFINITY;
  }

  /**
   * `total` is null while unknown. `text` is called only when shown. On a narrow terminal its comma-separated parts are dropped from the
   * end.
   */
  show(done: number, total: number | null, text: () => string): void {
    if (this.#bar !== null) {
      const shown: Shown = { isKnown: total !== null, text };
      const whole = Math.max(total ?? 1, 1);
      if (!this.#isStarted) this.#bar.start(whole, done, shown);
      this.#isStarted = true;
      this.#bar.setTotal(whole);
      this.#bar.update(Math.min(done, whole), shown);
      return;
    }
    const now = performance.now();
    if (now < this.#nextMs) return;
    this.#nextMs = now + LINE_INTERVAL_MS;
    process.stderr.write(`kiseki: ${this.#what}: ${text()}\n`);
  }

  /** Leaves the bar on the screen. */
  [Symbol.dispose](): void {
    if (this.#isStarted) this.#bar?.stop();
    this.#isStarted = false;
  }
}

function newBar(): SingleBar {
  return new SingleBar({
    stream: process.stderr,
    barsize: BAR_WIDTH,
    hideCursor: true,
    format: (_options: unknown, { progress }: Params, { isKnown, text }: Shown) =>
      barLine(isKnown ? progress : null, text(), process.stderr.columns || COLUMNS_DEFAULT),
  });
}

/** One line of at most `columns` characters. `progress` is 0 to 1, or null if unknown, which shows question marks. */
export function barLine(progress: number | null, text: string, columns: number): string {
  const width = Math.min(BAR_WIDTH, columns - TEXT_WIDTH);
  if (width < BAR_WIDTH_MIN) return fitting(text, columns);
  const full = Math.round(width * (progress ?? 0));
  const bar = progress === null ? "?".repeat(width) : "#".repeat(full) + ".".repeat(width - full);
  return `[${bar}] ${fitting(text, columns - width - 3)}`;
}

/** Keeps as many whole comma-separated parts as fit. The first part is truncated if necessary. */
function fitting(text: string, columns: number): string {
  const parts = text.split(", ");
  while (parts.length > 1 && parts.join(", ").length > columns) parts.pop();
  return parts.join(", ").slice(0, Math.max(columns, 0));
}
