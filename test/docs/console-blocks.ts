/** The manual's console blocks: commands with the output that they print. */

export interface Step {
  command: string;
  output: string;
}

/** In a console block, "$ " starts a command, "> " continues it, and the other lines are its output. */
export function stepsOf(page: string): Step[] {
  const steps: Step[] = [];
  for (const [, block] of page.matchAll(/^```console\n(.*?)^```$/gms)) {
    for (const line of block.trimEnd().split("\n")) {
      if (line.startsWith("$ ")) steps.push({ command: line.slice(2), output: "" });
      else if (line.startsWith("> ")) steps.at(-1).command += `\n${line.slice(2)}`;
      else steps.at(-1).output += `${line}\n`;
    }
  }
  return steps;
}

/** An id in hexadecimal, a node's id, a number with its unit, or a dash in its place: they differ between runs and machines. */
const FIGURE = /\b[0-9a-f]{8,}\b|\b[a-c]\b|(?<!\S)-(?!\S)|\d[\d,.]*(?: ?(?:[KMGTP]i?B|[KMGTPB]|[mu]?s)\b)?/g;

/** A line without its figures and its alignment. */
const wordsOf = (line: string): string => line.replace(FIGURE, "#").replace(/\s+/g, " ").trim();

/** The lines of a guide's output that the command did not print, in that order. A guide may omit lines, and "..." stands for any text. */
export function linesNotPrinted(shown: string, printed: string): string[] {
  let rest = printed.split("\n").map(wordsOf);
  return shown.split("\n").filter((line) => {
    if (["", "..."].includes(line.trim())) return false;
    const parts = line.split("...").map((part) => RegExp.escape(wordsOf(part)));
    const pattern = new RegExp(`^${parts.join(".*")}$`);
    const index = rest.findIndex((words) => pattern.test(words));
    rest = rest.slice(index + 1);
    return index < 0;
  });
}
