/**
 * Fails a test in which a mount's wait for the kernel has expired (src/common/metrics/expired-waits.ts). Every mount that a test starts
 * inherits the variable, and runner/preload.ts checks the file after each test.
 */
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { KernelWait } from "#common/metrics/expired-waits.ts";
import { allowWarnings } from "../warnings/warnings.ts";

let path: string | null = null;
const declared = new Set<string>();

export function expiredWaitsVariable(): Record<string, string> {
  if (path === null) {
    path = join(mkdtempSync(join(tmpdir(), "kiseki-waits-")), "expired");
    writeFileSync(path, "");
    // Other users mount too.
    chmodSync(dirname(path), 0o755);
    chmodSync(path, 0o666);
    process.once("exit", removeExpiredWaitsFile);
  }
  return { KISEKI_DEBUG_EXPIRED_WAITS: path };
}

export function removeExpiredWaitsFile(): void {
  if (path !== null) rmSync(dirname(path), { recursive: true, force: true });
  path = null;
}

/** Declares that the running test injects a fault which can make these waits expire. */
export function allowExpiredWaits(...waits: KernelWait[]): void {
  for (const wait of waits) declared.add(wait);
  allowWarnings("a wait for the kernel has expired");
}

/** Checks the expiries since the last call. @throws Error with those that were not declared */
export function requireNoExpiredWaits(): void {
  if (path === null || !existsSync(path)) return;
  const waits = readFileSync(path, "utf8").match(/\w+/g) ?? [];
  if (waits.length > 0) truncateSync(path);
  const undeclared = waits.filter((wait) => !declared.has(wait));
  if (undeclared.length > 0) throw new Error(`a mount's waits have expired: ${undeclared.join(", ")}; see docs/internals/TIMERS.md`);
}

/** Checks the expiries of a test that has ended, and ends its declarations. */
export function checkExpiredWaitsOfTest(): void {
  try {
    requireNoExpiredWaits();
  } finally {
    declared.clear();
  }
}
