/**
 * Locates a Worker's file. In the compiled binary all modules are in chunks at the root, and entry points keep their path below src/
 * (scripts/build.ts lists them, and passes --root src). This file is directly in src/, so one relative path works in both cases.
 */

/** The URL of a Worker's file, from its path below src/. */
export function workerUrl(path: string): string {
  return new URL(`./${path}`, import.meta.url).href;
}
