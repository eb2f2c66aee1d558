/** As a pattern: the lines that precede the cause of a usage error, where standard error is no terminal. */
const USAGE = "Usage: kiseki .+\\nExample: .*kiseki .+\\n";

/** Matches a failure's whole standard error. `cause` is a pattern for its one line. */
export function failureText(cause: string, { hasUsage }: { hasUsage: boolean }): RegExp {
  return new RegExp(`^${hasUsage ? USAGE : ""}kiseki: ${cause}\\n$`);
}
