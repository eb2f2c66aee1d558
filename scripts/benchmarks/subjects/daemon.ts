/** The processes and mounts of a subject, which cleanUp() ends. */
import { mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { cleanEnvironment, isMounted, onCleanUp, tempDirectory } from "#test/support/harness.ts";

/** passthrough_ll sometimes never exits after its unmount. */
const EXIT_MAX_MS = 10_000;

export interface Daemon {
  /** True, for a condition that waits for its start. @throws Error with its output, if it has exited */
  isRunning(): true;
  /** Lets it flush and exit, and kills it if it does not. */
  stop(): Promise<void>;
}

/** Starts it in its own session, like any daemon: the scheduler shares CPUs between sessions first (sched(7), autogroup). */
export function startDaemon(command: readonly string[], env: Readonly<Record<string, string>> = {}): Daemon {
  const log = join(tempDirectory("daemon-"), "log");
  const out = openSync(log, "a");
  const child = Bun.spawn([...command], { stdio: ["ignore", out, out], detached: true, env: cleanEnvironment(env) });
  const endNow = (): void => child.kill("SIGKILL");
  const stop = async (): Promise<void> => {
    const timer = setTimeout(endNow, EXIT_MAX_MS);
    child.kill();
    await child.exited;
    clearTimeout(timer);
  };
  onCleanUp({ end: stop, endNow });
  const isRunning = (): true => {
    if (child.exitCode === null && child.signalCode === null) return true;
    throw new Error(`${command.join(" ")}: exited\n${readFileSync(log, "utf8")}`);
  };
  return { isRunning, stop };
}

/** On tmpfs, which stands in for the disk of a separate compute node. */
export function memoryDirectory(): string {
  const path = mkdtempSync("/dev/shm/kiseki-bench-");
  const remove = (): void => rmSync(path, { recursive: true, force: true });
  onCleanUp({ end: remove, endNow: remove });
  return path;
}

export function detachAtEnd(path: string, unmount: () => Promise<unknown>): void {
  const endNow = (): void => {
    if (isMounted(path)) Bun.spawnSync(["umount", "--internal-only", "--force", "--lazy", path]);
  };
  const end = async (): Promise<void> => {
    if (isMounted(path)) await unmount().finally(endNow);
  };
  onCleanUp({ end, endNow });
}
