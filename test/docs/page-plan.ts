/** Turns a page into the steps that its reader takes. Their order is that of the text, and a test cannot change it. */
import { type Step, stepsOf } from "./console-blocks.ts";

/** Shell commands for the steps that a page gives in words, such as "Stop the node", by those words. */
export type Instructions = Readonly<Record<string, string>>;

export type PlannedStep =
  | ({ kind: "command" } & Step)
  | { kind: "instruction"; words: string; command: string }
  /** A link to a section of docs/start/EXAMPLES.md. */
  | { kind: "site"; anchor: string };

const BLOCK = /^```(\w*)\n(.*?)^```$|^ {4,}(\S[^\n]*)$|EXAMPLES\.md#([\w-]+)\)/gms;

function stepsOfMatch([whole, language, code, line, anchor]: RegExpExecArray): PlannedStep[] {
  if (anchor !== undefined) return [{ kind: "site", anchor }];
  if (language === "console") return stepsOf(whole).map((step) => ({ kind: "command", ...step }));
  if (line === undefined && language !== "sh") return [];
  const commands = code?.startsWith("#!") ? [code] : (line ?? code).trimEnd().split("\n");
  return commands.map((command) => ({ kind: "command", command: command.replace(/ {2,}#.*$/, ""), output: "" }));
}

/** @throws Error unless the page has the words of each instruction exactly once */
export function planOf(page: string, instructions: Instructions = {}): PlannedStep[] {
  const placed = [...page.matchAll(BLOCK)].map((match) => ({ at: match.index, steps: stepsOfMatch(match) }));
  for (const [words, command] of Object.entries(instructions)) {
    const count = page.split(words).length - 1;
    if (count !== 1) throw new Error(`the page must say "${words}" once, but does so ${count} times`);
    placed.push({ at: page.indexOf(words), steps: [{ kind: "instruction", words, command }] });
  }
  return placed.sort((a, b) => a.at - b.at).flatMap(({ steps }) => steps);
}

/** The commands of a section of EXAMPLES.md, after those of the section that it links to. */
export function setUpOf(examples: string, anchor: string): PlannedStep[] {
  const section = examples.split(/^## /m).find((text) => text.toLowerCase().startsWith(`${anchor.replaceAll("-", " ")}\n`));
  if (section === undefined) throw new Error(`EXAMPLES.md has no section #${anchor}`);
  const earlier = /\]\(#([\w-]+)\)/.exec(section)?.[1];
  return [...(earlier === undefined ? [] : setUpOf(examples, earlier)), ...planOf(section)];
}
