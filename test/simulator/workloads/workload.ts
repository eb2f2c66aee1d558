/** A workload is a few applications in one directory, and the checks of their reads. */
import type { Application } from "../application.ts";
import type { Missing } from "../checks.ts";
import type { Random } from "../runtime/random.ts";
import { sleep } from "../runtime/time.ts";
import type { Period, World } from "../world.ts";

export interface Setting {
  readonly world: World;
  readonly namespace: string;
  /** Exists in that namespace, and is this workload's alone. */
  readonly directory: string;
  /** Chooses the variant. */
  readonly random: Random;
  readonly missing: Missing;
}

export interface Workload {
  /** One for each application, which repeats it. Application i runs on the i-th mount from some first one. */
  readonly steps: readonly ((app: Application) => Promise<unknown>)[];
  /** Before the first fault; the result is made durable. */
  setUp?(app: Application): Promise<void>;
  /** An application's last step. */
  finish?(app: Application): Promise<void>;
  /** On a new mount, after all others are flushed. */
  verify(app: Application): Promise<void>;
  /** On a mount of a snapshot of namespace `ns`, which was created during `period`. */
  checkSnapshot?(app: Application, period: Period, ns: string): Promise<void>;
}

/** A generator of write lengths: all inline in the metadata, or some in chunks, or some of several blocks. */
export function lengths(random: Random): (app: Application) => number {
  const most = random.pick([60, 60, 5_000, 70_000, 300_000]);
  return (app) => Math.round(app.world.isContended || app.random.chance(0.6) ? app.random.scale(10, 60) : app.random.scale(most / 4, most));
}

/** An application computes with a file open: mostly for a moment, at times for longer than a lease. */
export async function linger({ random, world }: Application): Promise<void> {
  if (!world.isContended && random.chance(0.5)) await sleep(random.scale(0.1, random.chance(0.1) ? 20_000 : 200));
}
