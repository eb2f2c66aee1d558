/** An application that keeps writing through an upgrade: writer.py. */
import { expect } from "bun:test";
import { readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { SEED } from "../random/settings.ts";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, onCleanUp, run, type TestMount, tempDirectory } from "../support/harness.ts";

/** Includes at least one fsync that began after the wait did. */
const PROGRESS_STEPS = 5;

export class Writer {
  readonly #name: string;
  readonly #mirror = join(tempDirectory("writer-"), "mirror");
  readonly #process: Bun.Subprocess;

  /** Works in the new directory `name` of the mount. */
  constructor(mount: TestMount, name: string) {
    this.#name = name;
    writeFileSync(`${this.#mirror}.steps`, "");
    writeFileSync(`${this.#mirror}.errors`, "");
    this.#process = Bun.spawn(["python3", join(import.meta.dir, "writer.py"), join(mount.path, name), this.#mirror, `${SEED} ${name}`], {
      env: cleanEnvironment(),
      stdio: ["ignore", "ignore", Bun.file(`${this.#mirror}.errors`)],
    });
    const kill = (): void => this.#process.kill("SIGKILL");
    onCleanUp({ end: kill, endNow: kill });
  }

  get #errors(): string {
    return readFileSync(`${this.#mirror}.errors`, "utf8");
  }

  /** Makes the writer pause longer between its steps, until speedUp(). */
  slowDown(): void {
    writeFileSync(`${this.#mirror}.slow`, "");
  }

  speedUp(): void {
    rmSync(`${this.#mirror}.slow`, { force: true });
  }

  /** Waits until it has done more work, without an error. */
  async expectProgress(after: string): Promise<void> {
    const steps = (): number => statSync(`${this.#mirror}.steps`).size;
    const goal = steps() + PROGRESS_STEPS;
    await until(() => steps() >= goal || this.#process.exitCode !== null, `writer ${this.#name} to continue after ${after}`);
    expect({ after, errors: this.#errors, status: this.#process.exitCode }).toEqual({ after, errors: "", status: null });
  }

  async finish(): Promise<void> {
    writeFileSync(`${this.#mirror}.stop`, "");
    expect({ status: await this.#process.exited, errors: this.#errors }).toEqual({ status: 0, errors: "" });
  }

  /** Expects the mount to show exactly the written data. */
  async expectAllIn(mount: TestMount): Promise<void> {
    expect(await run("diff", ["-rq", this.#mirror, join(mount.path, this.#name)])).toEqual({ status: 0, stdout: "", stderr: "" });
  }
}
