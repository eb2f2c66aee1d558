/** SHARE-3: each rank overwrites its own range of one file, again and again. */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { type Application, brief } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { linger, type Setting, type Workload } from "./workload.ts";

export function checkpoint({ world, directory, random, missing }: Setting): Workload {
  const path = `${directory}/checkpoint`;
  const rangeBytes = random.pick([24, 1_000, 4_096, 40_000]);
  const fsyncChance = random.pick([0, 0.3, 1]);
  const lingers = random.chance(0.5);
  /** The writes of each rank, in order. */
  const ranks = Array.from({ length: random.integer(2, world.mounts.length + 1) }, (): Write[] => []);

  async function store(app: Application, rank: number): Promise<void> {
    const write = new Write(app, rangeBytes);
    ranks[rank].push(write);
    await app.withFile(path, OpenFlag.O_RDWR, async (file) => {
      await app.write(file, write.text, rank * rangeBytes);
      if (lingers) await linger(app);
      if (!app.random.chance(fsyncChance)) return;
      await app.fsync(file);
      write.synced();
    });
    write.closed();
  }

  async function read(app: Application): Promise<void> {
    const openedMs = scheduler.nowMs;
    const text = await app.readFile(path);
    for (const [rank, writes] of ranks.entries()) {
      const range = text.slice(rank * rangeBytes, (rank + 1) * rangeBytes);
      const index = writes.findIndex((write) => write.text === range);
      if (index < 0 && /[^\0]/.test(range)) world.history.find("a range is torn", `${app} read ${brief(range)} of rank ${rank} in ${path}`);
      const due = writes.findLastIndex((write) => write.mustBeSeen(app, openedMs) || (world.isOver && write.mustSurvive));
      // A recovered copy of the file has a rank's last write only.
      const mayBeReplaced = due < writes.length - 1 || !world.isOver;
      if (
        due <= index ||
        (mayBeReplaced && writes[due].syncedMs > openedMs && world.wasCutOff(writes[due].app.mount, writes[due].startedMs))
      )
        continue;
      missing.add(writes[due], app, path, true);
    }
  }

  const writing = ranks.map((_, rank) => (app: Application) => attempt(app, () => store(app, rank), { mayConflict: true }));
  return {
    steps: [...writing, ...Array(random.integer(0, 1)).fill((app: Application) => attempt(app, () => read(app)))],
    setUp: (app) => app.writeFile(path, ""),
    verify: read,
  };
}
