/**
 * `bun test` as a person types it. bunfig.toml cannot select its files: `root` and `pathIgnorePatterns` also hide a file from
 * `bun test PATH`. So the preload decides, before the first file is loaded.
 */
import { existsSync, readFileSync } from "node:fs";
import { join, relative, resolve } from "node:path";
import { parseArgs } from "node:util";
import { devDependencies } from "../../package.json";
import { missingFor } from "./needs.ts";
import { plainSelection, runPlain } from "./plain-run.ts";
import { REPO } from "./repo.ts";

const PINNED_BUN = join(REPO, "node_modules/.bin/bun");
/** With these, Bun runs the preload for each file. Otherwise only the first file would get its time limit. */
const ISOLATES = /^--(isolate|parallel|test-worker)/;
const SELECTS_FILES = /^--(changed|files-from|test-worker)/;

/** process.argv has only the current test file. */
function typedArguments(): string[] {
  const words = readFileSync("/proc/self/cmdline", "utf8").split("\0").slice(1, -1);
  return words.toSpliced(words.indexOf("test"), 1);
}

function restart(bun: string, args: readonly string[]): never {
  process.execve?.(bun, [bun, "test", ...args], process.env);
  // An older Bun has no execve.
  process.exit(Bun.spawnSync([bun, "test", ...args], { stdio: ["inherit", "inherit", "inherit"] }).exitCode ?? 1);
}

/** Returns if Bun is to run the current file. */
export async function prepareDirectRun(): Promise<void> {
  const args = typedArguments();
  const isOtherBun = Bun.version !== devDependencies.bun && existsSync(PINNED_BUN);
  if (isOtherBun && Bun.spawnSync([PINNED_BUN, "--version"]).stdout.toString().trim() === devDependencies.bun) restart(PINNED_BUN, args);
  if (args.length === 0) process.exit((await runPlain()) ? 0 : 1);

  const path = relative(REPO, Bun.main);
  const options = { "test-name-pattern": { type: "string", short: "t" }, timeout: { type: "string" } } as const;
  const words = parseArgs({ args, options, strict: false }).positionals;
  // Any other word is the value of an option.
  const isSelected = words.some((word) => path.includes(word) || existsSync(word));
  if (!isSelected && !args.some((word) => SELECTS_FILES.test(word))) {
    const { files, leftOut } = await plainSelection();
    console.log(leftOut);
    restart(process.execPath, [...files.map((file) => join(REPO, file)), ...args]);
  }
  const isAlone = words.length === 1 && resolve(words[0] ?? "") === Bun.main;
  if (!isAlone && !args.some((word) => ISOLATES.test(word))) restart(process.execPath, [...args, "--isolate"]);

  const missing = await missingFor(path);
  if (missing.length === 0) return;
  const line = `${path} needs ${missing.join(", ")}; as root, run scripts/test ${path.endsWith(".long.test.ts") ? "--long " : ""}${path}`;
  // Bun continues with the other files. It prints a string without a stack.
  if (!isAlone) throw line;
  console.error(line);
  process.exit(1);
}
