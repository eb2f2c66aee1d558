/**
 * SHARE-10, SHARE-12, WRITE-6: several ranks on each mount keep one file open, and write records that nobody overwrites.
 * So each lost write shows at the end, and a fault usually meets recalls in flight and a queue for ranges.
 *
 * It runs alone, on four or six mounts with round trips of up to 450 ms. A restart, stall or drain of a node excuses no loss and no
 * conflict.
 */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import type { Application } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import type { Setting, Workload } from "./workload.ts";

const RECORD_BYTES = 100;
/** Bounds the cost of a run. */
const RECORDS = 600;
/** Has no common divisor with RECORDS, so that its multiples scatter over all places. */
const SCATTER = 247;

export function ranks({ world, directory, random }: Setting): Workload {
  const path = `${directory}/shared`;
  const isLog = random.chance(0.5);
  const acknowledged = new Map<Write, number>();
  let begun = 0;

  function work(app: Application): Promise<void> {
    return app.withFile(path, OpenFlag.O_WRONLY | (isLog ? OpenFlag.O_APPEND : 0), async (file) => {
      const written: Write[] = [];
      for (let left = app.random.integer(2, 6); left > 0 && begun < RECORDS; left--) {
        const [write, offset] = [new Write(app, RECORD_BYTES), ((begun++ * SCATTER) % RECORDS) * RECORD_BYTES];
        await app.write(file, write.text, offset);
        acknowledged.set(write, offset);
        written.push(write);
      }
      if (app.random.chance(0.7)) return;
      await app.fsync(file);
      for (const write of written) write.synced();
    });
  }

  async function step(app: Application): Promise<void> {
    if (begun >= RECORDS) return;
    await attempt(app, () => work(app), {
      get mayConflict() {
        return world.mayHaveLostRanges(app.mount);
      },
    });
  }

  async function verify(app: Application): Promise<void> {
    const text = await app.readFile(path);
    for (const [write, offset] of acknowledged) {
      const at = text.indexOf(write.text);
      const where = `${write.id} of ${write.app} is at ${at} in ${path}`;
      const mayBeLost = world.powerLostMs > 0 || world.mayHaveLostRanges(write.app.mount, write.startedMs);
      if (at < 0 && (Number.isFinite(write.syncedMs) || !mayBeLost)) world.history.find("an acknowledged write is lost", where);
      if (at >= 0 && (at !== text.lastIndexOf(write.text) || (isLog ? at % RECORD_BYTES !== 0 : at !== offset)))
        world.history.find("a write is misplaced", where);
    }
  }

  return {
    steps: Array(random.integer(2, 4) * world.mounts.length).fill(step),
    // A late flush may fill a hole, which would hide the loss of its range.
    setUp: (app) => app.writeFile(path, isLog ? "" : "-".repeat(RECORDS * RECORD_BYTES)),
    verify,
  };
}
