/** As a pattern: the lines that follow the cause of a usage error. */
const USAGE = "Usage: kiseki .+\\nExample: .*kiseki .+\\n";

/** Matches a failure's whole standard error. `cause` is a pattern for its one line. */
export function failureText(cause: string, { hasUsage }: { hasUsage: boolean }): RegExp {
  return new RegExp(`^kiseki: ${cause}\\n${hasUsage ? USAGE : ""}$`);
}
