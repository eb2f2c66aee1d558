/**
 * Locates a Worker's file. In either kind of binary this module is at the root, and entry points keep their path below src/
 * (scripts/build.ts lists them, and passes --root src). This file is directly in src/, so the same relative path works from source.
 */

/** The URL of a Worker's file, from its path below src/. */
export function workerUrl(path: string): string {
  return new URL(`./${path}`, import.meta.url).href;
}
