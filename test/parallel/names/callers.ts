// @needs root, python3
/** The processes that make a round's calls. */
import { join } from "node:path";
import type { Account } from "../../support/account.ts";
import { onCleanUp } from "../../support/resources.ts";
import { cleanEnvironment } from "../../support/run.ts";
import type { Call, Request } from "./history.ts";

/** Names that a directory has throughout a round. A listing that lacks or repeats one gets an error that says so. */
export interface Lasting {
  readonly directory: string;
  /** Names of the tree, which calls may replace. */
  readonly names: readonly string[];
  /** The number of further files. They lengthen a listing, but no call names them, and no result shows them. */
  readonly fillers: number;
}

export interface Job {
  /** The round's directory on each mount. */
  readonly roots: readonly string[];
  /** Creates that directory first. */
  readonly setUp?: { readonly mount: number; readonly tree: readonly string[]; readonly isFlushed: boolean };
  readonly lasting?: Lasting;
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
  readonly account: Account;
  readonly #process: Bun.Subprocess<"pipe", "pipe", "inherit">;
  readonly #output: ReadableStreamDefaultReader<string>;

  private constructor(account: Account, script: string) {
    this.account = account;
    // A caller in a hung mount would keep a pipe for its errors open, so those go to the test's own output.
    this.#process = Bun.spawn([...account.via, "python3", "-B", script], { env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
    this.#output = this.#process.stdout.pipeThrough(new TextDecoderStream()).getReader();
    const end = (): void => this.#process.kill("SIGKILL");
    onCleanUp({ end, endNow: end });
  }

  static async start(account: Account): Promise<Callers> {
    return new Callers(account, await account.readable(join(import.meta.dir, "callers.py")));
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
