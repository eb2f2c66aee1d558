/** Runs the commands of docs/use/KUBERNETES.md as they are written. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { VERSION } from "../../src/version.ts";
import { REPO } from "../runner/repo.ts";
import { WORKLOAD_IMAGE } from "./cluster/images.ts";
import type { Machine } from "./cluster/machine.ts";

const sections = readFileSync(join(REPO, "docs/use/KUBERNETES.md"), "utf8").split(/^#+ /m);
const scripts = new Map(
  sections.map((text) => [text.split("\n", 1)[0], [...text.matchAll(/^```sh\n(.*?)^```$/gms)].map(([, block]) => block).join("")]),
);
const notRun = new Set(scripts.keys().filter((heading) => scripts.get(heading) !== ""));

export async function runSection(machine: Machine, heading: string, version = VERSION): Promise<void> {
  const script = scripts.get(heading);
  if (!script) throw new Error(`docs/use/KUBERNETES.md has no commands under the heading ${heading}`);
  await machine.shell(`VERSION=${version} TRAINING_IMAGE=${WORKLOAD_IMAGE}\n${script}`);
  notRun.delete(heading);
}

export const sectionsNotRun = (): unknown[] => [...notRun];
