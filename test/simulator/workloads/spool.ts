/** WRITE-3, WRITE-4, SHARE-1, ATOMIC-3: applications write new files into directories that they create as `mkdir -p` does. Others read them, and fsync them. */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { type Application, brief, CallError } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { orAbsent } from "../model.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { sleep } from "../runtime/time.ts";
import { lengths, type Setting, type Workload } from "./workload.ts";

export function spool({ world, namespace, directory, random, missing }: Setting): Workload {
  const lengthOf = lengths(random);
  const fsyncChance = random.pick([0, 0, 0.3, 1]);
  /** Identical bytes produce the same chunk. */
  const rewriteChance = random.pick([0, 0, 0.3]);
  let produced = Promise.withResolvers<void>();
  const layout = random.pick(["own directories", "shared directories", "shared names"]);
  // Directories of one name merge; files of one name conflict.
  const mayConflict = layout === "shared names";
  const files: { readonly path: string; readonly write: Write }[] = [];
  const filesPerDirectory = random.pick([2, 3, 10]);

  async function produce(app: Application): Promise<void> {
    const parent = `${directory}/${layout === "own directories" ? app.name : `d${Math.floor(files.length / filesPerDirectory)}`}`;
    const error = await attempt(app, () => app.mkdir(parent), { expected: ["EEXIST"] });
    if (error !== null && error.code !== "EEXIST") return;
    const write = new Write(app, lengthOf(app));
    const path = `${parent}/${mayConflict ? `f${app.random.integer(0, 3)}` : write.id}`;
    await app.withFile(path, OpenFlag.O_WRONLY | OpenFlag.O_CREAT | OpenFlag.O_EXCL, async (file) => {
      files.push({ path, write });
      await app.write(file, write.text);
      if (app.random.chance(rewriteChance)) {
        await app.fsync(file);
        await app.write(file, write.text);
      }
      if (!app.random.chance(fsyncChance)) return;
      await app.fsync(file);
      write.synced();
    });
    write.closed();
    produced.resolve();
    produced = Promise.withResolvers();
  }

  async function consume(app: Application, { path, write }: (typeof files)[number], syncs: boolean): Promise<void> {
    const openedMs = scheduler.nowMs;
    let text = "";
    try {
      await app.withFile(path, OpenFlag.O_RDONLY, async (file) => {
        text = await app.read(file);
        if (!syncs || text !== write.text) return;
        await app.fsync(file);
        if (world.powerLostMs < write.startedMs) write.synced();
      });
    } catch (error) {
      if (!(error instanceof CallError && error.code === "ENOENT")) throw error;
    }
    if (text === write.text) return;
    if (!files.some((file) => file.path === path && file.write.text.startsWith(text)))
      world.history.find("a file has bytes that nobody wrote to it", `${app} read ${brief(text)} in ${path}`);
    else if (write.mustBeSeen(app, openedMs) || (world.isOver && write.mustSurvive)) missing.add(write, app, path, mayConflict);
  }

  const producing = (app: Application) => attempt(app, () => produce(app), { mayConflict, expected: mayConflict ? ["EEXIST"] : [] });
  const consuming = async (app: Application) => {
    if (app.random.chance(0.5)) await Promise.race([produced.promise, sleep(2_000)]);
    const file = app.random.chance(0.7) ? files.at(-1) : app.random.pick(files);
    if (file !== undefined) await attempt(app, () => consume(app, file, app.random.chance(0.5)), { mayConflict });
  };
  return {
    steps: [...Array(random.pick([1, 2, world.mounts.length])).fill(producing), ...Array(random.integer(0, 2)).fill(consuming)],
    verify: async (app) => {
      for (const file of files) await consume(app, file, false);
    },
    checkSnapshot: async (app, period, ns) => {
      for (const { path, write } of ns === namespace && !mayConflict ? files : [])
        if (write.mustBeIn(period) && (await app.readFile(path).catch(orAbsent)) !== write.text) write.missedBy(app, path);
    },
  };
}
