/**
 * SHARE-3, SHARE-10: applications keep one file open, and overwrite, read, truncate and stat its records without locks.
 * A result is out of order if each change that explains it had returned before another began, which itself returned before the read began.
 *
 * A late flush must replace no newer write. A restart, stall or drain of a node excuses no lost write.
 */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { type Application, brief, type File } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { linger, type Setting, type Workload } from "./workload.ts";

const NEVER = Number.POSITIVE_INFINITY;
const HOLE = "";

interface Change {
  /** null: the creation of the file. */
  readonly app: Application | null;
  readonly startedMs: number;
  /** Logical times. A call that has failed may take effect at any time. */
  readonly began: number;
  returned: number;
  synced: number;
}

/** One property of a record, and the changes that have set it. */
type Register<Value> = { readonly change: Change; readonly value: Value }[];

export function order({ world, directory, random }: Setting): Workload {
  const path = `${directory}/records`;
  const recordBytes = random.pick([24, 1_000, 4_096, 47_008]);
  const count = random.pick([1, 3, 12]);
  const cuts = random.chance(0.5);
  const created: Change = { app: null, startedMs: 0, began: 0, returned: 0, synced: 0 };
  const contents = Array.from({ length: count }, (): Register<string> => [{ change: created, value: HOLE }]);
  /** Whether the record is within the file's size. */
  const existences = Array.from({ length: count }, (): Register<boolean> => [{ change: created, value: false }]);
  let clock = 0;

  const wasCutOff = ({ app, startedMs }: Change): boolean => app !== null && world.mayHaveLostRanges(app.mount, startedMs);

  function isInOrder<Value>(register: Register<Value>, seen: Value, began: number): boolean {
    const due = register.filter(({ change }) => (wasCutOff(change) ? change.synced : change.returned) < began);
    const newest = due.at(-1)?.change.began ?? 0;
    // A late flush may fill a hole, whenever that was made.
    const mayBeLate = (late: Change): boolean =>
      wasCutOff(late) && register.some(({ change, value }) => !value && change !== late && change.returned > late.began);
    return register.some(({ change, value }) => value === seen && (change.returned >= newest || mayBeLate(change)));
  }

  /** Reads the records from `first` on, or without `length` only their size. */
  async function observe(app: Application, file: File, first: number, length: number | null): Promise<void> {
    const [began, startedMs] = [++clock, scheduler.nowMs];
    const text = length === null ? null : await app.read(file, first * recordBytes, length * recordBytes);
    const size = text === null ? await app.size(file) : first * recordBytes + text.length;
    if (world.powerLostMs > 0 || world.wasDiskFull || (!world.isOver && world.wasCutOff(app.mount, startedMs))) return;
    for (let record = first; record < first + (length ?? count); record++) {
      const exists = size > record * recordBytes;
      if (!isInOrder(existences[record], exists, began))
        world.history.find("a size is out of order", `${app} ${exists ? "found" : "missed"} record ${record} of ${path}`);
      const seen = text?.slice((record - first) * recordBytes, (record - first + 1) * recordBytes).replace(/^\0+$/, HOLE);
      if (seen !== undefined && !isInOrder(contents[record], seen, began))
        world.history.find("a read is out of order", `${app} read ${brief(seen)} in record ${record} of ${path}`);
    }
  }

  async function modify(app: Application, file: File, record: number): Promise<Change> {
    const change: Change = { app, startedMs: scheduler.nowMs, began: ++clock, returned: NEVER, synced: NEVER };
    const set = <Value>(registers: Register<Value>[], from: number, to: number, value: Value): void => {
      for (const register of registers.slice(from, to)) register.push({ change, value });
    };
    if (!cuts || app.random.chance(0.75)) {
      const { text } = new Write(app, recordBytes);
      set(contents, record, record + 1, text);
      set(existences, 0, record + 1, true);
      await app.write(file, text, record * recordBytes);
    } else if (app.random.chance(0.5)) {
      set(contents, record, count, HOLE);
      set(existences, 0, record, true);
      set(existences, record, count, false);
      await app.truncate(file, record * recordBytes);
    } else {
      set(contents, record, record + 1, HOLE);
      await app.punchHole(file, record * recordBytes, recordBytes);
    }
    change.returned = ++clock;
    return change;
  }

  async function work(app: Application, file: File): Promise<void> {
    const unsynced: Change[] = [];
    for (let calls = app.random.integer(1, 10); calls > 0; calls--) {
      const record = app.random.integer(0, count - 1);
      const call = app.random.pick(["modify", "modify", "modify", "read", "read", "fstat", "fsync"]);
      if (call === "modify") unsynced.push(await modify(app, file, record));
      else if (call === "read") await observe(app, file, record, app.random.integer(1, count - record));
      else if (call === "fstat") await observe(app, file, 0, null);
      else {
        await app.fsync(file);
        for (const change of unsynced.splice(0)) change.synced = ++clock;
      }
      await linger(app);
    }
  }

  const step = (app: Application) =>
    attempt(app, () => app.withFile(path, OpenFlag.O_RDWR, (file) => work(app, file)), { mayConflict: true });
  return {
    steps: Array(random.integer(2, 2 * world.mounts.length + 1)).fill(step),
    setUp: (app) => app.writeFile(path, ""),
    verify: (app) => app.withFile(path, OpenFlag.O_RDONLY, (file) => observe(app, file, 0, count)),
  };
}
