/**
 * WRITE-6, ATOMIC-4, SHARE-1: applications append lines to one file, others read it, and one may truncate it as logrotate's copytruncate
 * does.
 *
 * Each line must be whole, stored once and in order, and stay at its offset. No reader may see zeros.
 */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { type Application, brief, READ_BYTES } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { EVERY_MOUNT } from "../world.ts";
import { lengths, linger, type Setting, type Workload } from "./workload.ts";

/** A read that waits this long for a flush sees appends at their provisional offset. */
const PROVISIONAL_MS = 1_000;

interface Truncation {
  readonly app: Application;
  readonly startedMs: number;
  /** When its fsync() returned success. */
  syncedMs: number;
}

export function log({ world, namespace, directory, random, missing }: Setting): Workload {
  const path = `${directory}/log`;
  const lengthOf = lengths(random);
  const fsyncChance = random.pick([0, 0.3, 1]);
  const lingers = random.chance(0.6);
  const writers = random.pick([1, 2, world.mounts.length, world.mounts.length + 1]);
  const hasTruncations = random.chance(0.3);
  const mayConflict = writers > 1 || hasTruncations;
  const writes = new Map<string, Write>();
  const truncations: Truncation[] = [];
  let bytes = 0;
  let longestRead = "";
  let lastReadMs = 0;

  async function append(app: Application): Promise<void> {
    const written: Write[] = [];
    await app.withFile(path, OpenFlag.O_WRONLY | OpenFlag.O_APPEND, async (file) => {
      for (let left = app.random.integer(1, 3); left > 0; left--) {
        if (lingers) await linger(app);
        const length = lengthOf(app);
        const write = new Write(app, bytes + length < READ_BYTES / 2 ? length : 0);
        bytes += write.text.length;
        writes.set(write.id, write);
        await app.write(file, write.text);
        written.push(write);
        if (!app.random.chance(fsyncChance)) continue;
        await app.fsync(file);
        for (const each of written) each.synced();
      }
    });
    for (const each of written) each.closed();
  }

  function truncate(app: Application): Promise<void> {
    return app.withFile(path, OpenFlag.O_WRONLY, async (file) => {
      const truncation = { app, startedMs: scheduler.nowMs, syncedMs: Number.POSITIVE_INFINITY };
      truncations.push(truncation);
      await app.truncate(file, 0);
      await app.fsync(file);
      truncation.syncedMs = scheduler.nowMs;
    });
  }

  function parse(app: Application, text: string): Set<Write> {
    const found = new Set<Write>();
    const latest = new Map<Application, Write>();
    for (const line of text.match(/[^\n]*\n|[^\n]+/g) ?? []) {
      // Like the kernel, a read ends at the size that the file had when it began.
      if (!world.isOver && !line.endsWith("\n") && [...writes.values()].some((write) => write.text.startsWith(line))) break;
      const write = writes.get(line.replace(/^\0+/, "").split(" ")[0]);
      const where = `${app} read ${brief(line)} in ${path}`;
      if (line.includes("\0")) world.history.find("an append is preceded by zeros", where);
      else if (write?.text !== line) world.history.find("an append is torn", where);
      if (write === undefined) continue;
      if (found.has(write)) world.history.find("an append is stored twice", where);
      else if ((latest.get(write.app)?.startedMs ?? 0) > write.startedMs) world.history.find("appends are out of order", where);
      found.add(write);
      latest.set(write.app, write);
    }
    return found;
  }

  /** `tail -f` relies on this: bytes that were read once stay at their offset. */
  function checkOffsets(app: Application, text: string, openedMs: number): void {
    if (hasTruncations || world.powerLostMs > 0 || world.wasCutOff(app.mount, openedMs) || scheduler.nowMs - openedMs >= PROVISIONAL_MS)
      return;
    // The batched appends of a mount that is cut off move behind those of other mounts (BUFFER-5).
    if (world.wasCutOff(EVERY_MOUNT, lastReadMs)) longestRead = "";
    lastReadMs = openedMs;
    const [shorter, longer] = text.length < longestRead.length ? [text, longestRead] : [longestRead, text];
    if (!longer.startsWith(shorter)) world.history.find("an append moves after it was read", `${app} in ${path}`);
    longestRead = longer;
  }

  async function read(app: Application): Promise<void> {
    const openedMs = scheduler.nowMs;
    const text = await app.readFile(path);
    const found = parse(app, text);
    checkOffsets(app, text, openedMs);
    for (const write of writes.values()) {
      if (found.has(write)) {
        const isCut = truncations.some(({ startedMs, syncedMs }) => write.syncedMs < startedMs && syncedMs < openedMs);
        if (isCut && !world.wasCutOff(app.mount, openedMs))
          world.history.find("truncated data is back", `${app} read ${write.id} in ${path}`);
      } else if (write.mustBeSeen(app, openedMs) || (world.isOver && write.mustSurvive)) {
        if (truncations.every(({ syncedMs }) => syncedMs < write.startedMs)) missing.add(write, app, path, mayConflict);
      }
    }
  }

  const appending = (app: Application) => attempt(app, () => append(app), { mayConflict });
  const reading = (app: Application) => attempt(app, () => read(app));
  const rotating = (app: Application) => (app.random.chance(0.3) ? attempt(app, () => truncate(app), { mayConflict }) : reading(app));
  return {
    steps: [...Array(writers).fill(appending), ...(hasTruncations ? [rotating] : []), ...Array(random.integer(0, 2)).fill(reading)],
    setUp: (app) => app.writeFile(path, ""),
    verify: read,
    checkSnapshot: async (app, period, ns) => {
      if (ns !== namespace || hasTruncations) return;
      const found = parse(app, await app.readFile(path));
      for (const write of writes.values()) if (write.mustBeIn(period) && !found.has(write)) write.missedBy(app, path);
    },
  };
}
