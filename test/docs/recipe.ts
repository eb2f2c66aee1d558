/** Follows a recipe, in which a bold label such as "**On `n1`:**" says where the next blocks run. */
import { expect } from "bun:test";
import { until } from "../support/deadline.ts";
import type { RunResult } from "../support/run.ts";
import { linesNotPrinted, stepsOf } from "./console-blocks.ts";
import { readPage } from "./run-guide.ts";

/** Runs a bash script on one machine, and stops at its first failure. */
export type Shell = (script: string) => Promise<RunResult>;

export interface Site {
  /** The machines of each label. */
  readonly places: Readonly<Record<string, readonly Shell[]>>;
  /** The steps that the page gives in words, such as copying a file, by those words. */
  readonly instructions: Readonly<Record<string, () => Promise<unknown>>>;
  /** The site's values for the page's placeholders. */
  readonly values?: Readonly<Record<string, string>>;
  /** Matches the checks that a reader repeats until the services are up. */
  readonly repeated?: RegExp;
}

const PART = /^\*\*((?:On|As) .*?)[:,]\*\*|^```(sh|console)\n(.*?)^```$/gms;
const SETTLE_MS = 120_000;

/** Returns "" if the command succeeds and prints what the page shows. */
async function problemOf(shell: Shell, command: string, output: string): Promise<string> {
  const { status, stdout, stderr } = await shell(command);
  return status === 0 && linesNotPrinted(output, stdout).length === 0 ? "" : `${command}\nexit status ${status}\n${stdout}${stderr}`;
}

export async function followRecipe(path: string, { places, instructions, values = {}, repeated }: Site): Promise<void> {
  const page = Object.entries(values).reduce((text, [from, to]) => text.replaceAll(from, to), readPage(path));
  let shells: readonly Shell[] = [];
  const take = async ([whole, label, language, code = ""]: RegExpExecArray): Promise<void> => {
    if (label !== undefined) {
      expect(Object.keys(places)).toContain(label);
      shells = places[label];
      return;
    }
    expect(shells).not.toBeEmpty();
    for (const { command, output } of language === "sh" ? [{ command: code, output: "" }] : stepsOf(whole)) {
      const problems = async () => (await Promise.all(shells.map((shell) => problemOf(shell, command, output)))).join("");
      if (repeated?.test(command)) await until(async () => (await problems()) === "", command, SETTLE_MS);
      else expect(await problems()).toBe("");
    }
  };
  const steps = [...page.matchAll(PART)].map((part) => ({ at: part.index, run: (): Promise<unknown> => take(part) }));
  for (const [words, run] of Object.entries(instructions)) {
    expect(page.split(words), words).toHaveLength(2);
    steps.push({ at: page.indexOf(words), run });
  }
  for (const { run } of steps.sort((a, b) => a.at - b.at)) await run();
}
