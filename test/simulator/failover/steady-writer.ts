/** An application that keeps writing durable files, and so needs the owner's network, its log and the store. */
import { Application, brief, CallError } from "../application.ts";
import { Write } from "../checks.ts";
import type { Mount } from "../mount.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { sleep } from "../runtime/time.ts";
import type { World } from "../world.ts";
import { forbidErrors } from "./steps.ts";

/** One size fits into a record, and the other needs a chunk. */
const FILE_BYTES = [100, 70_000];
/** Between two files. Every fault meets several of them. */
const PACE_MS = [1_000, 5_000] as const;

export class SteadyWriter {
  readonly app: Application;
  /** A file that is begun before this time may fail with EIO. */
  mayFailUntilMs = 0;
  /** By path, the content of each file whose fsync has succeeded. */
  readonly #synced = new Map<string, string>();

  constructor(world: World, mount: Mount) {
    this.app = new Application(world, mount, `${mount.name}-writer`);
  }

  /** Writes until the world ends. Each file must take at most `pauseMaxMs`. */
  async work(pauseMaxMs: number): Promise<void> {
    const { world, random } = this.app;
    while (!world.isEnding) {
      await forbidErrors(world, this.#writeFile(pauseMaxMs));
      await sleep(random.integer(...PACE_MS));
    }
  }

  async #writeFile(pauseMaxMs: number): Promise<void> {
    const { app } = this;
    const { id, text, startedMs } = new Write(app, app.random.pick(FILE_BYTES));
    const path = `/default/${id}`;
    try {
      await app.writeFile(path, text, { fsync: true });
      this.#synced.set(path, text);
    } catch (error) {
      if (!(error instanceof CallError && error.code === "EIO" && startedMs < this.mayFailUntilMs)) throw error;
    }
    const ms = Math.round(scheduler.nowMs - startedMs);
    if (ms > pauseMaxMs) app.world.history.find("an application pauses for too long", `${path} took ${ms} ms`);
  }

  /** `reader` is on another mount, which has not cached the files. */
  async verify(reader: Application): Promise<void> {
    for (const [path, text] of this.#synced) {
      const found = await reader.readFile(path);
      if (found !== text) reader.world.history.find("fsynced data is lost", `${path} has ${brief(found)}`);
    }
  }
}
