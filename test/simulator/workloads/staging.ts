/** STAGE-1, STAGE-2, STAGE-3, STAGE-10: a job stages, reads, copies and releases a dataset that another application keeps changing. It changes one file of the dataset itself. */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import type { Application } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { Model, orAbsent } from "../model.ts";
import type { Mount } from "../mount.ts";
import { scheduler } from "../runtime/scheduler.ts";
import type { Period } from "../world.ts";
import { changeFile, newText } from "./archive.ts";
import type { Setting, Workload } from "./workload.ts";

const NAMES = ["a", "b", "c"];
/** OUTAGE-2 wipes the pool after 5 minutes, to which the time to reconnect counts. */
const WIPE_MS = 270_000;

export function staging({ world, directory, namespace }: Setting): Workload {
  const dataset = `${directory}/dataset`;
  const model = new Model(
    world,
    NAMES.map((name) => `${dataset}/${name}`),
  );
  const notes = `${dataset}/notes`;
  const own = new Model(world, [notes]);
  /** "unknown": a command has failed. */
  let staged: { readonly period: Period; readonly crashes: number } | "unknown" | null = null;
  let publisher: Mount | null = null;

  async function stage(app: Application): Promise<void> {
    const [fromMs, { crashes }] = [scheduler.nowMs, app.mount];
    staged = "unknown";
    await app.staging("stage", dataset);
    staged = { period: world.periodSince(fromMs), crashes };
  }

  async function release(app: Application): Promise<void> {
    staged = "unknown";
    await app.staging("release", dataset);
    staged = null;
  }

  /** CRASH-2: a new process has no datasets. */
  function isIntact({ mount }: Application): boolean {
    if (staged === null || staged === "unknown") return false;
    return staged.crashes === mount.crashes && world.outageMs(mount, staged.period.fromMs) < WIPE_MS;
  }

  async function read(app: Application, path: string): Promise<void> {
    // The mount's own changes leave the dataset at once.
    if (staged === null || app.mount === publisher) return await model.checkLive(app, path);
    const copy = () => app.copyFile(path, `${directory}/copy`).then(() => app.readFile(`${directory}/copy`), orAbsent);
    const found = await (isIntact(app) && app.random.chance(0.3) ? copy() : model.read(app, path));
    if (staged !== "unknown" && isIntact(app) && publisher !== null)
      model.compare(app, "a staged dataset", path, found, model.at(path, staged.period));
  }

  async function annotate(app: Application): Promise<void> {
    const before = own.current(notes);
    if (typeof before !== "string") return;
    own.compare(app, "a file that the mount has changed", notes, await own.read(app, notes), own.current(notes));
    const { text } = new Write(app, 30);
    await own.change(app, { [notes]: before + text }, () => app.writeFile(notes, text, { flags: OpenFlag.O_APPEND }));
    await app.fsyncDirectory(dataset);
  }

  async function job(app: Application): Promise<void> {
    if (app.random.chance(staged === null ? 0.7 : 0.15)) await attempt(app, () => stage(app), { isCommand: true });
    else if (app.random.chance(0.1)) await attempt(app, () => release(app), { isCommand: true });
    if (app.random.chance(0.4)) await attempt(app, () => annotate(app));
    await attempt(app, () => read(app, app.random.pick(model.paths)), { mayLoseOpenFile: true });
  }

  const publishing = (app: Application) => {
    publisher = app.mount;
    return attempt(app, () => changeFile(app, model));
  };
  return {
    steps: [publishing, job],
    setUp: async (app) => {
      await app.mkdir(dataset);
      for (const path of model.paths) await changeFile(app, model, [path]);
      const text = newText(app);
      await own.change(app, { [notes]: text }, () => app.writeFile(notes, text));
    },
    verify: async (app) => {
      for (const each of [model, own]) await each.verify(app);
    },
    checkSnapshot: async (app, period, ns) => {
      for (const each of ns === namespace ? [model, own] : []) await each.checkSnapshot(app, period);
    },
  };
}
