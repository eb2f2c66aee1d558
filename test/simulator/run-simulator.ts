/** Runs the simulator (docs/internals/SIMULATOR.md). It needs a process of its own, because it replaces the timers and node:fs. */
import { fileURLToPath } from "node:url";

export const MAIN = new URL("./main.ts", import.meta.url);
export const SABOTAGED = new URL("./sabotaged.ts", import.meta.url);
/** For the seeds of a test, and for the last one that begins before the time is up. They may run at a low priority. */
export const TIMEOUT_MS = 900_000;

export async function simulate(entry: URL, ...options: (string | number)[]): Promise<{ status: number; output: string }> {
  const child = Bun.spawn([process.execPath, fileURLToPath(entry), ...options.map(String)], { stderr: "pipe" });
  const [stdout, stderr, status] = await Promise.all([child.stdout.text(), child.stderr.text(), child.exited]);
  return { status, output: stdout + stderr };
}
