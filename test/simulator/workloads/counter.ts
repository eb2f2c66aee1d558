/** SHARE-5, SHARE-7, SHARE-8: applications increment a counter under an exclusive lock, and read it under a shared one. */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import type { Application } from "../application.ts";
import { attempt } from "../checks.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { sleep } from "../runtime/time.ts";
import { linger, type Setting, type Workload } from "./workload.ts";

const DIGITS = 8;
const HOLD_MAX_MS = 60_000;

/** A lock that was held from `fromMs`, when it was granted, at least until `toMs`, when the last successful call under it began. */
interface Section {
  readonly app: Application;
  readonly isExclusive: boolean;
  readonly fromMs: number;
  toMs: number;
  read: number;
  isSynced: boolean;
}

export function counter({ world, directory, random }: Setting): Workload {
  const path = `${directory}/counter`;
  const kind = random.pick(["flock", "fcntl"] as const);
  const lockers = random.pick([1, 2, 2, world.mounts.length + 1]);
  const fsyncChance = random.pick([0, 0.5]);
  const holdChance = world.isContended ? 0 : random.pick([0, 0.3]);
  /** Those in which every call succeeded. */
  const sections: Section[] = [];

  function checkIncrement(earlier: Section, later: Pick<Section, "app" | "read">): void {
    if (!earlier.isExclusive || later.read > earlier.read) return;
    const mayBeUnsent = world.powerLostMs > 0 || (lockers > 1 && world.wasCutOff(earlier.app.mount, earlier.fromMs));
    if (earlier.isSynced || !mayBeUnsent)
      world.history.find(
        "an update under a lock is lost",
        `${later.app} read ${later.read} after ${earlier.app} wrote ${earlier.read + 1}`,
      );
  }

  function record(section: Section): void {
    for (const other of sections) {
      const [earlier, later] = other.fromMs <= section.fromMs ? [other, section] : [section, other];
      if (later.fromMs >= earlier.toMs) checkIncrement(earlier, later);
      else if (earlier.isExclusive || later.isExclusive)
        world.history.find("two applications hold one lock", `${earlier.app} and ${later.app}, ${kind} on ${path}`);
    }
    sections.push(section);
  }

  async function step(app: Application): Promise<void> {
    const isExclusive = app.random.chance(0.8);
    const section = await app.withFile(path, OpenFlag.O_RDWR, async (file) => {
      await app.lock(file, kind, isExclusive ? "write" : "read", app.random.chance(0.8));
      const held: Section = { app, isExclusive, fromMs: scheduler.nowMs, toMs: 0, read: 0, isSynced: false };
      held.read = Number(await app.read(file));
      await linger(app);
      // A job that holds its lock through a fault. One that has got it during a fault may have it from a mount that is about to return.
      const isKept = app.random.chance(world.isDisturbed && !world.wasCutOff(app.mount, held.fromMs) ? 0.8 : holdChance);
      if (isKept) await Promise.race([world.stirred.promise.then(() => sleep(app.random.scale(100, 5_000))), sleep(HOLD_MAX_MS)]);
      held.toMs = scheduler.nowMs;
      const rereads = !isExclusive || isKept;
      if (rereads && Number(await app.read(file)) !== held.read && world.powerLostMs === 0)
        world.history.find("a file changes under a lock", `${app} in ${path}`);
      if (isExclusive) await app.write(file, String(held.read + 1).padStart(DIGITS, "0"));
      held.isSynced = isExclusive && app.random.chance(fsyncChance);
      if (held.isSynced) await app.fsync(file);
      if (app.random.chance(0.5)) await app.lock(file, kind, "unlock");
      return held;
    });
    record(section);
  }

  // The release of a closed file's flock is asynchronous, so even a lone application can find its lock taken.
  const tolerance = { expected: ["EAGAIN"], mayBeFenced: lockers > 1, mayConflict: lockers > 1 };
  return {
    steps: Array(lockers).fill((app: Application) => attempt(app, () => step(app), tolerance)),
    setUp: (app) => app.writeFile(path, "0".repeat(DIGITS)),
    verify: (app) =>
      app.withFile(path, OpenFlag.O_RDWR, async (file) => {
        await app.lock(file, kind, "write");
        const read = Number(await app.read(file));
        for (const section of sections) checkIncrement(section, { app, read });
      }),
  };
}
