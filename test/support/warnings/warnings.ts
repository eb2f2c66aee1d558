/**
 * Fails a test in which a mount or node has logged a warning or an error, unless the test has declared it or injected a fault.
 *
 * The processes that a test starts copy those lines to one file, through KISEKI_DEBUG_WARNINGS, and runner/preload.ts checks the files
 * after each test. A process can report a fault long after it. So a declaration holds for all processes that the running test or an
 * earlier one has started, for as long as they run. It does not hold for the processes of later tests.
 */
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isDefect, isOfSlowMachine, LOST_LEASE } from "./kinds.ts";

/** A failure shows this many lines. */
const SHOWN_MAX = 10;

/** The warnings of the processes that one test has started. */
class WarningFile {
  readonly allowed: string[] = [];
  /** A fault explains the lines from this index on. */
  explainedFrom = Number.POSITIVE_INFINITY;
  #path: string | null = null;
  #checked = 0;

  /** Returns the path. The file is created for the first process, so a unit test has none. */
  open(): string {
    if (this.#path === null) {
      this.#path = join(openDirectory(), String(files.indexOf(this)));
      writeFileSync(this.#path, "");
      // Other users mount too.
      chmodSync(this.#path, 0o666);
    }
    return this.#path;
  }

  lines(): string[] {
    return this.#path !== null && existsSync(this.#path) ? readFileSync(this.#path, "utf8").split("\n").slice(0, -1) : [];
  }

  newLines(): string[] {
    return this.lines().slice(this.#checked);
  }

  /** The new lines that nothing explains. They are not new afterwards. */
  takeUnexpected(): string[] {
    const first = this.#checked;
    const lines = this.newLines();
    this.#checked += lines.length;
    return lines.filter((line, at) => !this.#isExpected(line, first + at));
  }

  #isExpected(line: string, index: number): boolean {
    if (this.allowed.some((text) => line.includes(text))) return true;
    return isOfSlowMachine(line) || (index >= this.explainedFrom && !isDefect(line));
  }
}

let directory: string | null = null;
const files: WarningFile[] = [];
let current: WarningFile | null = null;

function openDirectory(): string {
  if (directory === null) {
    directory = mkdtempSync(join(tmpdir(), "kiseki-warnings-"));
    chmodSync(directory, 0o755);
    process.once("exit", removeWarningFiles);
  }
  return directory;
}

function fileOfTest(): WarningFile {
  if (current === null) {
    current = new WarningFile();
    files.push(current);
  }
  return current;
}

function allFiles(): readonly WarningFile[] {
  fileOfTest();
  return files;
}

export function warningsVariable(): Record<string, string> {
  return { KISEKI_DEBUG_WARNINGS: fileOfTest().open() };
}

/** Declares that the running test causes the lines that have one of these texts. */
export function allowWarnings(...texts: string[]): void {
  for (const { allowed } of allFiles()) allowed.push(...texts);
}

/** Declares that the running test injects a fault. That explains all lines except those of a defect. */
export function declareFault(): void {
  for (const file of allFiles()) file.explainedFrom = 0;
}

/** Declares that the test now ends its servers. That is a fault for the remaining processes, but explains no earlier line. */
export function beginTeardown(): void {
  for (const file of files) file.explainedFrom = Math.min(file.explainedFrom, file.lines().length);
}

/** Checks the lines since the last call, and ends the running test's declarations. @throws Error with the unexpected lines */
export function checkWarningsOfTest(): void {
  if (files.some((file) => file.newLines().some((line) => line.includes(LOST_LEASE)))) declareFault();
  current = null;
  const unexpected = files.flatMap((file) => file.takeUnexpected());
  if (unexpected.length === 0) return;
  const advice = "fix the cause, or call allowWarnings or declareFault";
  throw new Error(`the test has caused ${unexpected.length} unexpected warnings; ${advice}:\n${unexpected.slice(0, SHOWN_MAX).join("\n")}`);
}

export function removeWarningFiles(): void {
  if (directory !== null) rmSync(directory, { recursive: true, force: true });
  directory = null;
  current = null;
  files.length = 0;
}
