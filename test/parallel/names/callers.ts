// @needs root, python3
/** The processes that make a round's calls. They need root, because the modes are arbitrary. */
import { join } from "node:path";
import { onCleanUp } from "../../support/resources.ts";
import { cleanEnvironment } from "../../support/run.ts";
import type { Call, Request } from "./history.ts";

export interface Job {
  /** The round's directory on each mount. */
  readonly roots: readonly string[];
  /** Creates that directory first. */
  readonly setUp?: { readonly mount: number; readonly tree: readonly string[]; readonly isFlushed: boolean };
  /** The calls of each process in each phase. All processes open their descriptors first, and begin each phase together. */
  readonly processes: readonly (readonly (readonly Request[])[])[];
  /** The job is given up when no call has returned for this long. */
  readonly hangMs: number;
}

export interface Outcome {
  readonly calls: readonly Call[];
  /** The intervals in which the machine did not run a process that only watches the clock. */
  readonly pauses: readonly (readonly [number, number])[];
  readonly isComplete: boolean;
}

export class Callers {
  // A caller in a hung mount would keep a pipe for its errors open, so those go to the test's own output.
  readonly #process = Bun.spawn(["python3", "-B", join(import.meta.dir, "callers.py")], {
    env: cleanEnvironment(),
    stdio: ["pipe", "pipe", "inherit"],
  });
  readonly #output = this.#process.stdout.pipeThrough(new TextDecoderStream()).getReader();

  constructor() {
    const end = (): void => this.#process.kill("SIGKILL");
    onCleanUp({ end, endNow: end });
  }

  async run(job: Job): Promise<Outcome> {
    this.#process.stdin.write(`${JSON.stringify(job)}\n`);
    await this.#process.stdin.flush();
    let line = "";
    while (!line.endsWith("\n")) {
      const { done, value } = await this.#output.read();
      if (done) throw new Error("callers.py has ended");
      line += value;
    }
    return JSON.parse(line);
  }
}
