/**
 * A history checker. Processes on several mounts race to create the same symbolic links, each with its own name as the target. They read
 * each link before and after. A name is a write-once register, so linearizability can be decided without a search.
 */
import { readlink, symlink } from "node:fs/promises";
import { join } from "node:path";

/** The longest pause between two names. Pauses vary the winner and keep the history small. */
const PAUSE_MAX_MS = 20;

interface Call {
  readonly name: number;
  readonly who: string;
  /** "made", an errno's name, or the target that was read. */
  readonly result: string;
  readonly startMs: number;
  readonly endMs: number;
}

export class History {
  readonly #directories: readonly string[];
  readonly #calls: Call[] = [];
  #names = 0;

  /** `directories`: the path of one directory on each mount. */
  constructor(directories: readonly string[]) {
    this.#directories = directories;
  }

  /** The number of distinct processes that have created a name. */
  get winners(): number {
    return new Set(this.#calls.filter(({ result }) => result === "made").map(({ who }) => who)).size;
  }

  async #call(mount: number, name: number, what: "make" | "read"): Promise<void> {
    const [who, path] = [`mount-${mount}`, join(this.#directories[mount] ?? "", String(name))];
    const startMs = performance.now();
    const call = what === "read" ? readlink(path) : symlink(who, path).then(() => "made");
    const result = await call.catch((error: NodeJS.ErrnoException) => String(error.code));
    this.#calls.push({ name, who, result, startMs, endMs: performance.now() });
  }

  /** Races until `end` has settled. */
  async race(end: Promise<unknown>): Promise<void> {
    let isOver = false;
    void Promise.allSettled([end]).then(() => {
      isOver = true;
    });
    while (!isOver) {
      const name = this.#names++;
      const racer = async (mount: number): Promise<void> => {
        await Bun.sleep(Math.random() * PAUSE_MAX_MS);
        for (const what of ["read", "make", "read"] as const) await this.#call(mount, name, what);
      };
      await Promise.all(this.#directories.map((_, mount) => racer(mount)));
    }
  }

  /** Reads all names once more, through one more mount. @returns a line for each name whose calls no single order explains */
  async violations(directory: string): Promise<string[]> {
    const last = new History([directory]);
    for (let name = 0; name < this.#names; name++) await last.#call(0, name, "read");
    return [...Map.groupBy([...this.#calls, ...last.#calls], ({ name }) => name)]
      .filter(([, calls]) => !isLinearizable(calls))
      .map(([name, calls]) => `name ${name}: ${calls.map(describeCall).join(", ")}`);
  }
}

function describeCall({ who, result, startMs, endMs }: Call): string {
  return `${who} got ${result} (${Math.round(startMs)} to ${Math.round(endMs)} ms)`;
}

function isLinearizable(calls: readonly Call[]): boolean {
  // No winner means that a request was applied twice and conflicted with itself. Two winners mean that one was lost.
  const [winner, second] = calls.filter(({ result }) => result === "made");
  if (winner === undefined || second !== undefined) return false;
  const before = calls.filter(({ result }) => result === "ENOENT");
  const after = calls.filter(({ result }) => result === "EEXIST" || result === winner.who);
  if (before.length + after.length + 1 !== calls.length) return false;
  // There must be one instant at which the name was created.
  return Math.max(...[winner, ...before].map(({ startMs }) => startMs)) <= Math.min(...[winner, ...after].map(({ endMs }) => endMs));
}
