/** Cases and sizes for `scripts/test --long`, in files that the default run has too. */
import { test } from "bun:test";

export const IS_LONG = process.env.KISEKI_TEST_LONG === "1";

/** Defines a test only in a long run. A skipped test would fail the others. */
export function longTest(title: string, body: () => Promise<void>, timeoutMs?: number): void {
  if (IS_LONG) test(title, body, timeoutMs);
}
