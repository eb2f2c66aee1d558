/** The commands that run before the test files. Each counts as one test. */
import { join } from "node:path";
import { REPO } from "./repo.ts";
import type { Result } from "./run-file.ts";

export interface Check {
  readonly name: string;
  readonly command: readonly string[];
}

const tool = (name: string): string => join(REPO, "node_modules/.bin", name);

export const STATIC_CHECKS: readonly Check[] = [
  { name: "format and lint (biome)", command: [tool("biome"), "ci", "--colors=off", "--error-on-warnings", "."] },
  { name: "types (tsc)", command: [tool("tsc"), "-p", "."] },
  { name: "types of the dashboard (tsc)", command: [tool("tsc"), "-p", "src/common/dashboard/browser"] },
  { name: "Python and shell (ruff, shellcheck)", command: [process.execPath, "test/runner/lint-scripts.ts"] },
  { name: "unused code (knip)", command: [process.execPath, tool("knip")] },
];

export const BUILD: Check = { name: "build", command: [process.execPath, "scripts/build.ts"] };
export const JIT_BUILD: Check = { name: "build (JIT)", command: [...BUILD.command, "--jit"] };
export const JIT_BINARY = join(REPO, "dist/kiseki-jit");

export async function runCheck({ name, command }: Check): Promise<Result> {
  const begin = performance.now();
  const child = Bun.spawn([...command], { cwd: REPO, stdio: ["ignore", "pipe", "pipe"], env: { ...process.env, NO_COLOR: "1" } });
  const [status, stdout, stderr] = await Promise.all([child.exited, child.stdout.text(), child.stderr.text()]);
  const failed = status === 0 ? 0 : 1;
  return {
    name,
    hasPassed: failed === 0,
    counts: { passed: 1 - failed, failed, skipped: 0 },
    notes: [],
    seconds: (performance.now() - begin) / 1000,
    output: stdout + stderr,
  };
}
