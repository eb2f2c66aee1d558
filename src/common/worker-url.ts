/**
 * The URL of a Worker's file, from its path below src/. A binary keeps that path below its root, because scripts/build.ts lists the file
 * as an entry point and passes --root src.
 */
export function workerUrl(path: string): string {
  const root = import.meta.url.includes("/$bunfs/") ? "file:///$bunfs/root/" : new URL("../", import.meta.url).href;
  return new URL(path, root).href;
}
