/** Distinguishes a hung disk from a busy one. The probe is a child process, because a process with a thread in a hung call cannot exit. */
import { fsyncSync, openSync, utimesSync } from "node:fs";
import { CHILD_NAME, sameProgram } from "#common/process/lifecycle/own-command.ts";

/** A small synchronous write takes less on any disk that works, also during a wipe. */
const HUNG_MS = 8_000;

/** The body of `kiseki disk-probe`. Only its end matters, because a disk that returns an error does not hang. */
export function runDiskProbe(directory: string): void {
  const now = new Date();
  utimesSync(directory, now, now);
  fsyncSync(openSync(directory, "r"));
}

export class DiskProbe implements Disposable {
  readonly #directory: string | null;
  #probe: { readonly process: Bun.Subprocess; readonly startedAtMs: number } | null = null;

  /** `directory` null: there is no disk to probe. */
  constructor(directory: string | null) {
    this.#directory = directory;
  }

  /** Reports the disk's state, and starts a probe if none is running. Call it repeatedly. */
  check(): "well" | "unknown" | "hung" {
    if (this.#directory === null) return "well";
    const probe = this.#probe;
    if (probe !== null && probe.process.exitCode === null && probe.process.signalCode === null)
      return performance.now() - probe.startedAtMs > HUNG_MS ? "hung" : "unknown";
    const command = [...sameProgram().command, "disk-probe", this.#directory];
    const process = Bun.spawn(command, { argv0: CHILD_NAME, cwd: "/", env: {}, stdio: ["ignore", "ignore", "ignore"] });
    process.unref();
    this.#probe = { process, startedAtMs: performance.now() };
    return probe === null ? "unknown" : "well";
  }

  [Symbol.dispose](): void {
    this.#probe?.process.kill("SIGKILL");
  }
}
