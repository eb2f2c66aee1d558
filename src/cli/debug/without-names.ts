/** Redacts file names: anything that looks like a path, and JSON fields that hold a name. */

/** A quoted path, which may contain any character. */
const QUOTED_PATTERN = /(["'`])\/.*?\1/g;
/**
 * Matches a path from a slash to a space or closing delimiter. A slash after a letter or digit, as in "1/s" or "text/plain", starts no
 * path.
 */
const PATH_PATTERN = /(?<![A-Za-z0-9])\/[^\s"'`,;)\]}]+/g;
const NAME_FIELDS = new Set(["name", "path", "file", "folder", "directory", "dataset", "target", "from", "to", "mountpoint"]);
const HIDDEN = "/...";

export function textWithoutNames(text: string): string {
  return text.replace(QUOTED_PATTERN, `$1${HIDDEN}$1`).replace(PATH_PATTERN, HIDDEN);
}

function jsonWithoutNames(value: unknown): unknown {
  if (typeof value === "string") return textWithoutNames(value);
  if (Array.isArray(value)) return value.map(jsonWithoutNames);
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value).map(([key, inner]) => [
      key,
      NAME_FIELDS.has(key) && typeof inner === "string" ? HIDDEN : jsonWithoutNames(inner),
    ]),
  );
}

/** Redacts JSON lines, as in logs, by field, and other lines as plain text. */
export function linesWithoutNames(text: string): string {
  return text
    .split("\n")
    .map((line) => {
      try {
        return line.startsWith("{") ? JSON.stringify(jsonWithoutNames(JSON.parse(line))) : textWithoutNames(line);
      } catch {
        return textWithoutNames(line);
      }
    })
    .join("\n");
}
