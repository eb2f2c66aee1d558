/** Validates --chunk-cache-dir. It creates nothing, because a directory may lie in a data directory that must still be empty. */
import { existsSync, realpathSync, statSync } from "node:fs";
import { resolve } from "node:path";
import { CommandError, ExitStatus } from "../../process/failure.ts";

/** Absolute paths. @throws CommandError */
export function cacheDisksOf(given: readonly string[]): string[] {
  const real = new Set<string>();
  return given.map((text) => {
    const refusal = (why: string): CommandError => new CommandError(ExitStatus.usage, `--chunk-cache-dir ${text}: ${why}`);
    const path = resolve(text);
    const exists = existsSync(path);
    if (text === "" || (exists && !statSync(path).isDirectory())) throw refusal("expected a directory");
    const identity = exists ? realpathSync(path) : path;
    if (real.has(identity)) throw refusal("this directory is given twice; give one for each disk");
    real.add(identity);
    return path;
  });
}
