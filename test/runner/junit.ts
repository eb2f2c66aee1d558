/** Reads a JUnit XML report as `bun test --reporter=junit` writes it. */

export interface Counts {
  readonly passed: number;
  readonly failed: number;
  /** Includes todo tests. */
  readonly skipped: number;
}

function attribute(element: string, name: string): string | undefined {
  return new RegExp(`\\s${name}="([^"]*)"`).exec(element)?.[1];
}

/** Returns null when `xml` holds no report. */
export function parseJunit(xml: string): Counts | null {
  const root = /<testsuites\b[^>]*>/.exec(xml)?.[0];
  if (root === undefined) return null;
  const count = (name: string): number => Number(attribute(root, name) ?? 0);
  const failed = count("failures") + count("errors");
  const skipped = count("skipped");
  return { passed: count("tests") - failed - skipped, failed, skipped };
}
