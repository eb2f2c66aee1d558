/** A pid file for service managers (systemd.service(5), PIDFile=). */
import { mkdirSync, readFileSync, rmSync } from "node:fs";
import { dirname } from "node:path";
import { replaceFileSync } from "../replace-file.ts";

/** Replaces the file atomically. Returns a function that removes it, unless another process has replaced it. @throws the system's error */
export function writePidFile(path: string, pid: number): () => void {
  const text = `${pid}\n`;
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  replaceFileSync(path, text, { mode: 0o644, temporary: `${path}.${process.pid}`, isTransient: true });
  return () => {
    try {
      if (readFileSync(path, "utf8") === text) rmSync(path);
    } catch {
      // Already removed.
    }
  };
}
