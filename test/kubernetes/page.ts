/** Runs the commands of docs/use/KUBERNETES.md as they are written, and compares the output that it shows. */
import { expect } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { VERSION } from "#common/version.ts";
import { linesNotPrinted, stepsOf } from "../docs/console-blocks.ts";
import { REPO } from "../runner/repo.ts";
import { WORKLOAD_IMAGE } from "./cluster/images.ts";
import type { Machine } from "./cluster/machine.ts";

const sections = readFileSync(join(REPO, "docs/use/KUBERNETES.md"), "utf8").split(/^#+ /m);

/** A section's console blocks follow its sh blocks. */
function blocksOf(text: string): { script: string; shown: string } {
  const steps = stepsOf(text);
  const commands = [...[...text.matchAll(/^```sh\n(.*?)^```$/gms)].map(([, block]) => block), ...steps.map(({ command }) => command)];
  return { script: commands.join("\n"), shown: steps.map(({ output }) => output).join("") };
}

const examples = new Map(sections.map((text) => [text.split("\n", 1)[0], blocksOf(text)]));
/** The page offers it in place of the section before it. */
const ALTERNATIVE = "With your own storage nodes";
const notRun = new Set(examples.keys().filter((heading) => examples.get(heading)?.script !== ""));

/** `prelude` has the commands of an earlier section that this one depends on. */
export async function runSection(machine: Machine, heading: string, { version = VERSION, prelude = "" } = {}): Promise<void> {
  const { script = "", shown = "" } = examples.get(heading) ?? {};
  if (script === "") throw new Error(`docs/use/KUBERNETES.md has no commands under the heading ${heading}`);
  const output = await machine.shell(`VERSION=${version} TRAINING_IMAGE=${WORKLOAD_IMAGE}\n${prelude}\n${script}`);
  expect(linesNotPrinted(shown, output), output).toEqual([]);
  // A section counts only after all above it, so the cases must follow the page from top to bottom.
  if (heading === ALTERNATIVE || heading === notRun.keys().find((each) => each !== ALTERNATIVE)) notRun.delete(heading);
}

export const sectionsNotRun = (): unknown[] => [...notRun];
