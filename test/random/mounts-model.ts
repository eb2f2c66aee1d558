/** Operations through several mounts of one namespace, each through any, beside the same on a local folder. */
import { expect } from "bun:test";
import { join } from "node:path";
import { tempFolder } from "../support/harness.ts";
import { Driver } from "./driver.ts";
import type { Operation } from "./operations.ts";

interface Difference {
  op: Operation;
  results: unknown[];
}

export class MountsModel {
  readonly #paths: readonly string[];
  readonly #local = join(tempFolder("local-"), "tree");
  readonly #driver = new Driver();
  #runs = 0;

  /** `paths`: the same folder on each mount; the mounts have the kernel's caches off. */
  constructor(paths: readonly string[]) {
    this.#paths = paths;
  }

  /** Runs them in a new folder. @throws Error at the first result that differs, or where the trees do in the end */
  readonly check = async (operations: readonly Operation[]): Promise<void> => {
    const folder = `run-${++this.#runs}`;
    const there = join(this.#local, folder);
    const here = this.#paths.map((path) => join(path, folder));
    await this.#driver.call("mkdir", [[here[0], there]]);
    const failure = await this.#driver.call<Difference | null>("model", [[here, there], operations]);
    if (failure !== null) {
      throw new Error(
        `${JSON.stringify(failure.op)}\n  mounts: ${JSON.stringify(failure.results[0])}\n  local: ${JSON.stringify(failure.results[1])}`,
      );
    }
    for (const path of here) expect(await this.#driver.call<unknown[]>("compare", [path, there])).toEqual([]);
  };

  async end(): Promise<void> {
    await this.#driver.end();
  }
}
