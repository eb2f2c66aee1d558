/** ATOMIC-1, ATOMIC-5, SHARE-2, SHARE-4: applications replace a file by renaming a new one over it. Readers keep it open meanwhile. */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { type Application, brief } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { lengths, linger, type Setting, type Workload } from "./workload.ts";

export function publish({ world, directory, random, missing }: Setting): Workload {
  const path = `${directory}/current`;
  const lengthOf = lengths(random);
  const fsync = random.chance(0.5);
  const publishers = random.integer(1, world.mounts.length);
  const mayConflict = publishers > 1;
  /** A version counts as closed once it is renamed, and as synced once its directory is. */
  const versions = new Map<string, Write>();

  async function replace(app: Application, isDurable: boolean): Promise<void> {
    const write = new Write(app, lengthOf(app));
    const temporary = `${directory}/${write.id}`;
    versions.set(write.text, write);
    await app.writeFile(temporary, write.text, { fsync, flags: OpenFlag.O_EXCL });
    await app.rename(temporary, path);
    write.closed();
    if (!isDurable) return;
    await app.fsyncDirectory(directory);
    if (world.powerLostMs === 0) write.synced();
  }

  function check(app: Application, text: string, openedMs: number): void {
    const seen = versions.get(text);
    if (seen === undefined) {
      if (fsync || world.powerLostMs === 0) world.history.find("a published file is not whole", `${app} read ${brief(text)} in ${path}`);
      return;
    }
    // The rename of a mount that was cut off can take effect long after it returned.
    const renamedMs = world.wasCutOff(seen.app.mount, seen.startedMs) ? seen.syncedMs : seen.closedMs;
    for (const newer of versions.values()) {
      const isLater = newer.app === seen.app ? newer.startedMs > seen.startedMs : newer.startedMs > renamedMs;
      if (isLater && newer.mustBeSeen(app, openedMs)) missing.add(newer, app, path, mayConflict);
    }
  }

  function read(app: Application): Promise<void> {
    const openedMs = scheduler.nowMs;
    return app.withFile(path, OpenFlag.O_RDONLY, async (file) => {
      await linger(app);
      const text = await app.read(file);
      check(app, text, openedMs);
      await linger(app);
      if ((await app.read(file)) !== text && (fsync || world.powerLostMs === 0))
        world.history.find("an open file changes", `${app} in ${path}`);
    });
  }

  const publishing = (app: Application) => attempt(app, () => replace(app, app.random.chance(0.2)), { mayConflict });
  const reading = (app: Application) => attempt(app, () => read(app), { mayLoseOpenFile: true });
  return {
    steps: [...Array(publishers).fill(publishing), ...Array(random.integer(1, 3)).fill(reading)],
    setUp: (app) => replace(app, true),
    verify: async (app) => {
      await read(app);
      for (const { name } of await app.list(directory)) missing.kept.push(await app.readFile(`${directory}/${name}`));
    },
  };
}
