/** SPACE-7, TRASH-1: one application deletes and replaces files on a mount with a trash. Every deleted version can be restored, the newest first. */
import { KIB } from "#common/protocol/limits.ts";
import type { Application } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { Model } from "../model.ts";
import { sleep } from "../runtime/time.ts";
import type { Setting, Workload } from "./workload.ts";

const NAMES = ["a", "b"];
/** The trash orders its entries by the millisecond. */
const TICK_MS = 2;

/** `kiseki trash empty`, for all users. */
export async function emptyTrash(app: Application, ns: string): Promise<void> {
  await app.command(`/${ns}`, { command: "trash-empty", path: "", allUsers: true });
}

export function trash({ world, directory, namespace }: Setting): Workload {
  /** The deleted versions of each path, the newest last. */
  const deleted = new Map(NAMES.map((name): [string, string[]] => [`${directory}/${name}`, []]));
  const model = new Model(world, [...deleted.keys()]);
  /** A file that cannot be moved to the trash is deleted, and a call that times out may or may not have moved it. */
  const isModelled = (): boolean => !world.wasDiskFull && world.mountsWithErrors.size === 0 && world.powerLostMs === 0;

  async function restore(app: Application, path: string): Promise<void> {
    const text = deleted.get(path)?.pop();
    if (text === undefined || !isModelled()) return;
    const name = path.slice(directory.length);
    const command = { command: "trash-restore", path: name, to: name, sinceMs: 0 } as const;
    await model.change(app, { [path]: text }, () => app.command(directory, command));
    const found = await model.read(app, path);
    if (isModelled()) model.compare(app, "a file from the trash", path, found, text);
  }

  async function step(app: Application): Promise<void> {
    const path = app.random.pick(model.paths);
    const before = model.current(path);
    if (before === undefined || !isModelled()) return;
    await sleep(TICK_MS);
    if (app.random.chance(0.5)) {
      if (before === null) return await restore(app, path);
      await model.change(app, { [path]: null }, () => app.remove("unlink", path));
    } else {
      const { id, text } = new Write(app, app.random.pick([20, 40 * KIB]));
      await app.writeFile(`${directory}/${id}`, text);
      await model.change(app, { [path]: text }, () => app.rename(`${directory}/${id}`, path));
    }
    if (before !== null) deleted.get(path)?.push(before);
  }

  const working = async (app: Application): Promise<void> => {
    for (let i = 0; i < 3; i++) await attempt(app, () => step(app));
  };
  return {
    steps: [working],
    // This mount has no trash, so its deletions are final.
    verify: async (app) => {
      if (isModelled()) await model.verify(app);
      for (const [path, versions] of deleted) {
        while (versions.length > 0 && isModelled()) {
          if ((await model.read(app, path)) !== null) await app.remove("unlink", path);
          await restore(app, path);
        }
      }
    },
    checkSnapshot: async (app, period, ns) => (ns === namespace && isModelled() ? await model.checkSnapshot(app, period) : undefined),
  };
}
