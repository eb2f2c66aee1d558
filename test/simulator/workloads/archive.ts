/**
 * SNAP-1, SNAP-3, SPACE-2, VIEW-5: one application writes, appends to, copies, renames and deletes whole files, and restores them from snapshots.
 * Its files share chunks with each other, with snapshots and with other namespaces. Other mounts read them.
 */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { CHUNK_MAX_BYTES, KIB } from "#common/protocol/limits.ts";
import { type Application, CallError } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { Model, orAbsent } from "../model.ts";
import { collectGarbage, unlessRefused } from "../operator.ts";
import { sleep } from "../runtime/time.ts";
import type { Setting, Workload } from "./workload.ts";

const NAMES = ["a", "b", "c"];
/** Each is one chunk, which every workload of this kind writes. */
const COMMON_TEXTS = ["x", "y"].map((letter) => letter.repeat(40 * KIB));
/** A stream costs as much CPU time as a hundred other steps. */
const STREAMS_MAX = 2;
const LINE_BYTES = 400;

/** Inline or in a chunk. */
export function newText(app: Application): string {
  const { random } = app;
  return random.chance(0.3) ? random.pick(COMMON_TEXTS) : new Write(app, random.pick([20, 5_000, 40_000, 40_000, 70_000])).text;
}

/** One change of one of the model's files. */
export async function changeFile(app: Application, model: Model, paths = model.paths): Promise<void> {
  const [path, other] = app.random.some(paths, 2);
  const before = model.current(path);
  const kind = app.random.pick(["write", "write", "append", "append", "copy", "rename", "unlink"]);
  if (typeof before !== "string" || kind === "write") {
    const text = newText(app);
    await model.change(app, { [path]: text }, () => app.writeFile(path, text));
  } else if (kind === "append") {
    const { text } = new Write(app, 30);
    await model.change(app, { [path]: before + text }, () => app.writeFile(path, text, { flags: OpenFlag.O_APPEND }));
  } else if (kind === "unlink" || other === undefined) await model.change(app, { [path]: null }, () => app.remove("unlink", path));
  else if (kind === "copy") await model.change(app, { [other]: before }, () => app.copyFile(path, other));
  else await model.change(app, { [path]: null, [other]: before }, () => app.rename(path, other));
}

export function archive({ world, directory, namespace, random }: Setting): Workload {
  // Half of the files are in another namespace, if there is one.
  const directories = [directory, ...world.commonNamespaces.filter((ns) => ns !== namespace).map((ns) => `/${ns}/archive`)];
  const parts = directories.map(
    (parent) =>
      new Model(
        world,
        NAMES.map((name) => `${parent}/${name}`),
      ),
  );
  const journalPath = `${directory}/journal`;
  const journal = new Model(world, [journalPath]);
  let streams = 0;

  /** The journal begins with a chunk. Its synced lines reach the node as appends to one record, which history must copy. */
  async function record(app: Application, bytes: number): Promise<void> {
    const before = journal.current(journalPath);
    if (before === undefined) return;
    const { text } = new Write(app, bytes);
    const append = () => app.writeFile(journalPath, text, { fsync: true, flags: OpenFlag.O_APPEND });
    await journal.change(app, { [journalPath]: (before ?? "") + text }, append);
  }

  /** A whole chunk is uploaded at once, and committed seconds later. Meanwhile only the session's hold protects it from a sweep. */
  async function stream(app: Application, model: Model, path: string): Promise<void> {
    const { text } = new Write(app, CHUNK_MAX_BYTES + 100);
    const write = () =>
      app.withFile(path, OpenFlag.O_WRONLY | OpenFlag.O_CREAT | OpenFlag.O_TRUNC, async (file) => {
        await app.writeAll(file, text);
        await sleep(app.random.scale(500, 5_000));
        if (app.random.chance(0.5)) await unlessRefused(world, world.asOperator(collectGarbage));
      });
    await model.change(app, { [path]: text }, write);
    await model.change(app, { [path]: null }, () => app.remove("unlink", path));
  }

  async function restore(app: Application, model: Model, path: string): Promise<void> {
    const snapshot = app.random.pick(world.snapshots.filter(({ ns }) => path.startsWith(`/${ns}/`)));
    if (snapshot === undefined) return;
    const old = path.replace(`/${snapshot.ns}/`, `/${snapshot.ns}/.kiseki/snapshots/${snapshot.name}/`);
    try {
      const text = await app.readFile(old).catch(orAbsent);
      if (text !== null) await model.change(app, { [path]: text }, () => app.copyFile(old, path));
      // OUTAGE-1: a mount that is cut off may not know the snapshot.
      if (text !== null || (world.snapshots.includes(snapshot) && !world.wasCutOff(app.mount, snapshot.period.fromMs)))
        model.compare(app, "a snapshot", old, text, model.at(path, snapshot.period));
    } catch (error) {
      // SNAP-4: a read of a deleted snapshot fails.
      if (!(error instanceof CallError) || world.snapshots.includes(snapshot)) throw error;
    }
  }

  async function work(app: Application): Promise<void> {
    const model = app.random.pick(parts);
    const path = app.random.pick(model.paths);
    if (app.random.chance(0.1) && streams++ < STREAMS_MAX) await stream(app, model, path);
    else if (app.random.chance(0.15)) await restore(app, model, path);
    else await changeFile(app, model);
  }

  const working = async (app: Application): Promise<void> => {
    for (let i = 0; i < 2; i++) await attempt(app, () => work(app));
    if (app.random.chance(0.5)) await attempt(app, () => record(app, LINE_BYTES));
  };
  const reading = (app: Application) => {
    const model = app.random.pick(parts);
    return attempt(app, () => model.checkLive(app, app.random.pick(model.paths)), { mayLoseOpenFile: true });
  };
  return {
    steps: random.chance(0.5) ? [working, reading] : [working],
    setUp: async (app) => {
      for (const parent of directories.slice(1)) await app.mkdir(parent);
      for (const model of parts) for (const path of model.paths) await changeFile(app, model, [path]);
      for (const bytes of [40 * KIB, LINE_BYTES, LINE_BYTES]) await record(app, bytes);
    },
    verify: async (app) => {
      for (const model of [...parts, journal]) await model.verify(app);
    },
    checkSnapshot: async (app, period, ns) => {
      for (const model of [...parts, journal]) if (model.paths[0].startsWith(`/${ns}/`)) await model.checkSnapshot(app, period);
    },
  };
}
