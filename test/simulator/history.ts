/** The history of a run: a line for each event, and the violated guarantees. */
import type { Logger } from "#common/log.ts";
import { START_MS, scheduler } from "./runtime/scheduler.ts";

export interface Finding {
  /** The same for all findings of one kind. */
  readonly rule: string;
  readonly detail: string;
  /** Its index in History.lines. */
  readonly line: number;
}

export function messageWithCauses(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause === undefined ? error.message : `${error.message}: ${messageWithCauses(error.cause)}`;
}

export class History {
  readonly lines: string[] = [];
  /** The first of each rule. */
  readonly findings: Finding[] = [];
  /** Mounts that have logged a conflict (docs/use/CONFLICTS.md). */
  readonly conflicted = new Set<string>();
  readonly #directory: string;

  /** `directory`: of the run's files. It differs in a replay, so no line shows it. */
  constructor(directory: string) {
    this.#directory = directory;
  }

  note(actor: string, text: string): void {
    const seconds = ((scheduler.nowMs - START_MS) / 1_000).toFixed(6);
    this.lines.push(`${seconds.padStart(12)} ${actor.padEnd(14)} ${text.replaceAll(this.#directory, "")}`);
  }

  find(rule: string, detail: string): void {
    if (!this.findings.some((finding) => finding.rule === rule)) this.findings.push({ rule, detail, line: this.lines.length });
    this.note("FINDING", `${rule}: ${detail}`);
  }

  /** The product's log, into the history. */
  logger(actor: string): Logger {
    const level = (name: string) => (fields: object | string, message?: string) => {
      if (typeof fields === "string") return this.note(actor, `${name}: ${fields}`);
      if (name === "error" && "path" in fields) this.conflicted.add(actor);
      const shown = JSON.stringify(fields, (key, value) => (key === "err" || typeof value === "bigint" ? messageWithCauses(value) : value));
      this.note(actor, `${name}: ${message} ${shown}`);
    };
    const logger = { debug: () => {}, info: level("info"), warn: level("warn"), error: level("error"), child: () => logger };
    return logger as unknown as Logger;
  }

  get digest(): string {
    return Bun.hash(this.lines.join("\n")).toString(16);
  }
}
