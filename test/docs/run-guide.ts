/** Follows a page from top to bottom on a scratch machine, and compares the output that it shows. */
import { expect } from "bun:test";
import { appendFileSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { REPO } from "../runner/repo.ts";
import { linesNotPrinted } from "./console-blocks.ts";
import { Machine } from "./machine.ts";
import { type Instructions, type PlannedStep, planOf, setUpOf } from "./page-plan.ts";

/** A file that gets each command with its whole output, from which to copy into a page. */
const TRANSCRIPT = process.env.KISEKI_TEST_TRANSCRIPT;
const PLACEHOLDERS = { "BUCKET/": "kiseki/", "POOL/NAMESPACE": "kiseki/site" };
const NODE = /^kiseki serve (?!--verify|--repair)/;

interface How {
  /** Its exit status, if that is not 0. */
  readonly status?: number;
  /** Must succeed afterwards. It is no place for set-up, and runs in a subshell. */
  readonly check?: string;
  /** The answers to its prompts. */
  readonly types?: readonly string[];
  /** For a command that runs until Ctrl-C. Once this succeeds, the command gets a signal and must exit with 0. */
  readonly until?: string;
  /** It fails while a cluster settles, and a reader would repeat it. */
  readonly isRepeated?: boolean;
  /** A value that the reader copies from earlier output, and the shell words that give it. */
  readonly placeholder?: readonly [string, string];
  /** The text is no command, but goes into this file. */
  readonly file?: string;
  /** The test that runs it instead, because this machine cannot. No later step may depend on it. */
  readonly runBy?: string;
}

export interface Guide {
  readonly instructions?: Instructions;
  /** For the commands that contain the key. */
  readonly commands?: Readonly<Record<string, How>>;
  /** Only the long run continues from this instruction on. */
  readonly longFrom?: string;
}

export const readPage = (path: string): string => readFileSync(join(REPO, path), "utf8");

const quoted = (text: string): string => `'${text.replaceAll("'", `'\\''`)}'`;

function shellOf(text: string, { types, until, isRepeated, placeholder, file }: How): string {
  if (file !== undefined) return `echo ${quoted(text)} >> ${file}`;
  const replacements = [...Object.entries(PLACEHOLDERS), ...(placeholder === undefined ? [] : [placeholder])];
  const command = replacements.reduce((result, [from, to]) => result.replaceAll(from, () => to), text);
  if (types !== undefined) return `on_terminal ${[command, ...types].map(quoted).join(" ")}`;
  if (until !== undefined) return `interrupt ${quoted(until)} ${command}`;
  if (isRepeated) return `repeat ${command}`;
  return NODE.test(command) ? `serve ${command}` : command;
}

/** Returns a report of the lines that the page shows, but the command did not print. */
async function take(machine: Machine, step: PlannedStep, commands: Guide["commands"] = {}): Promise<string> {
  const matches = Object.entries(commands).filter(([part]) => step.kind === "command" && step.command.includes(part));
  const how: How = Object.assign({}, ...matches.map(([, each]) => each));
  if (how.runBy !== undefined) return "";
  const printed = await machine.run(shellOf(step.command, how), how.status);
  if (TRANSCRIPT !== undefined) appendFileSync(TRANSCRIPT, `$ ${step.command}\n${printed}`);
  if (how.check !== undefined) await machine.run(`(${how.check})`);
  const missing = linesNotPrinted(step.output ?? "", printed);
  return missing.length === 0 ? "" : `${step.command}\n  did not print:\n${missing.join("\n")}\n  but:\n${printed}\n`;
}

/** The page's steps up to `longFrom`, without a set-up that nothing would use. */
export function stepsToRun(path: string, { instructions, longFrom }: Guide = {}): PlannedStep[] {
  const plan = planOf(readPage(path), instructions);
  if (longFrom === undefined) return plan;
  const end = plan.findIndex((step) => step.kind === "instruction" && step.words === longFrom);
  if (end < 0) throw new Error(`${path}: longFrom is none of its instructions`);
  return plan.slice(0, plan[end - 1]?.kind === "site" ? end - 1 : end);
}

export async function runGuide(path: string, guide: Guide = {}): Promise<void> {
  const { commands = {} } = guide;
  const plan = planOf(readPage(path));
  const unused = Object.keys(commands).filter((part) => !plan.some((step) => step.kind === "command" && step.command.includes(part)));
  expect(unused, "commands that guides.ts names, but the page lacks").toEqual([]);
  let machine: Machine | undefined;
  let wrong = "";
  try {
    for (const step of stepsToRun(path, guide)) {
      if (step.kind === "site") {
        await machine?.end();
        machine = await Machine.start();
        for (const setUp of setUpOf(readPage("docs/start/EXAMPLES.md"), step.anchor)) await take(machine, setUp);
      } else {
        machine ??= await Machine.start();
        wrong += await take(machine, step, commands);
      }
    }
  } finally {
    await machine?.end();
  }
  if (wrong !== "") throw new Error(wrong);
}
