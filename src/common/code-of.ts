/** The code of a system or library error, such as "ENOENT". It is "" for anything else that can be thrown. */
export function codeOf(error: unknown): string {
  return error instanceof Error && "code" in error && typeof error.code === "string" ? error.code : "";
}
