/**
 * The rule for late writes, against a model. Each case has a file of its own, and all share one outage of the late mount's link.
 * Offsets are in cells of 512 bytes.
 */
import { afterAll, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { IS_LONG } from "#test/support/long.ts";
import { LocalMount, type OpenFile, outcomeOf } from "#test/support/mount/local-mount.ts";
import { DelayRelay } from "#test/support/node/delay-relay.ts";
import { cleanUp } from "#test/support/resources.ts";
import { FallocateMode, OpenFlag } from "../posix/vfs.ts";
import { AgedFlushes } from "../write/aged-flushes.ts";

const TIMEOUT_MS = 300_000;
const CELL = 512;
const FAR = (100 * MIB) / CELL;
/** Compaction needs chunks, which lie here, in the first region. */
const CHUNKS = MIB / CELL;
const WINDOW = 16;
const AT_ONCE = 32;
/** Only a long run has all cases. The stride shares no factor with the numbers of phases, late writes and operations. */
const DEFAULT_STRIDE = 4;
const { KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE } = FallocateMode;

let compactedBytes = 0;

afterAll(cleanUp);

/** A file as POSIX defines it: a letter for each cell. */
class Model {
  size = 0;
  readonly cells = new Map<number, string>();
  /** The ranges that have changed since the late write. */
  changed: [start: number, end: number][] = [];

  set(start: number, end: number, letter: string | null): void {
    for (const cell of this.cells.keys()) if (cell >= start && cell < end) this.cells.delete(cell);
    for (let cell = start; letter !== null && cell < end; cell++) this.cells.set(cell, letter);
    if (letter !== null) this.extend(end);
    this.changed.push([start, end]);
  }

  truncate(size: number): void {
    this.set(size, Number.POSITIVE_INFINITY, null);
    this.size = size;
  }

  extend(size: number): void {
    this.size = Math.max(this.size, size);
  }

  text(start: number): string {
    return Array.from({ length: Math.min(WINDOW, this.size - start) }, (_, i) => this.cells.get(start + i) ?? "\0").join("");
  }
}

/** Changes a file through one mount, and the model with it. */
class User {
  readonly mount: LocalMount;
  readonly file: OpenFile;
  readonly model: Model;

  constructor(mount: LocalMount, file: OpenFile, model: Model) {
    [this.mount, this.file, this.model] = [mount, file, model];
  }

  async write(at: number | "end", cells: number, letter: string): Promise<void> {
    const start = at === "end" ? this.model.size : at;
    this.model.set(start, start + cells, letter);
    await this.mount.write(this.file, letter.repeat(cells * CELL), at === "end" ? at : at * CELL);
  }

  async flush(): Promise<void> {
    await this.mount.fs.flush(this.mount.caller, this.file.ino, this.file.handle, "");
  }

  async truncate(size: number, how: "ftruncate" | "O_TRUNC" = "ftruncate"): Promise<void> {
    const { fs, caller } = this.mount;
    this.model.truncate(size);
    if (how === "ftruncate") await fs.setattr(caller, this.file.ino, { size: size * CELL });
    else fs.release(this.file.ino, (await fs.open(caller, this.file.ino, OpenFlag.O_RDWR | OpenFlag.O_TRUNC)).handle);
  }

  async fallocate(mode: number, at: number, cells: number): Promise<void> {
    if ((mode & (PUNCH_HOLE | ZERO_RANGE)) !== 0) this.model.set(at, at + cells, null);
    if ((mode & KEEP_SIZE) === 0) this.model.extend(at + cells);
    await this.mount.fs.fallocate(this.mount.caller, this.file.ino, this.file.handle, mode, at * CELL, cells * CELL);
  }

  async copy(at: number): Promise<void> {
    const source = await this.mount.open("source");
    this.model.set(at, at + 1, "c");
    await this.mount.fs.copyFileRange(this.mount.caller, { ...source, offset: 0 }, { ...this.file, offset: at * CELL }, CELL);
    await this.mount.close(source);
  }

  async compact(): Promise<void> {
    for (const cells of [200, 70]) {
      await this.write(CHUNKS, cells, "x");
      // A chunk that other files share is not compacted.
      await this.mount.write(this.file, randomBytes(16).toHex(), CHUNKS * CELL);
      await this.mount.fs.fsync(this.mount.caller, this.file.ino, this.file.handle);
    }
    const { compactor, namespace } = this.mount.volume;
    // A file in which the late mount still has ranges is left alone.
    const compacting = compactor.compact(namespace, await namespace.get(this.file.ino));
    expect(await outcomeOf(compacting.then(({ copiedBytes }) => (compactedBytes += copiedBytes)))).toBeOneOf(["ok", "EBUSY"]);
  }

  async text(start: number): Promise<string> {
    const { pieces, release } = await this.mount.fs.read(this.mount.caller, this.file.ino, this.file.handle, start * CELL, WINDOW * CELL);
    const text = Buffer.concat(pieces).toString("latin1");
    release?.();
    return text.replace(new RegExp(`(.)\\1{${CELL - 1}}`, "gs"), "$1");
  }
}

/** Each late write covers two cells from `at` on. A file has stored cells from 0 to 4 and from FAR to FAR + 4. */
const LATE_WRITES: Record<string, { at: number; cutsAt?: number; write(user: User): Promise<void> }> = {
  "over stored bytes": { at: 1, write: (user) => user.write(1, 2, "L") },
  "into a hole": { at: 6, write: (user) => user.write(6, 2, "L") },
  "beyond the end": { at: FAR + 5, write: (user) => user.write(FAR + 5, 2, "L") },
  "before its own truncate": {
    at: 1,
    cutsAt: FAR + 6,
    write: async (user) => {
      for (const at of [1, FAR + 9]) await user.write(at, 2, "L");
      await user.truncate(FAR + 6);
    },
  },
  appended: { at: 1, write: (user) => user.write("end", 2, "L") },
};

type Operation = (user: User, at: number) => Promise<unknown>;

function atEachDistance(name: string, operation: Operation): Record<string, Operation> {
  return {
    [`${name} on it`]: (user, at) => operation(user, at + 1),
    [`${name} beside it`]: (user, at) => operation(user, at + 2),
    [`${name} far away`]: (user, at) => operation(user, at < FAR ? FAR + 1 : 1),
  };
}

const OPERATIONS: Record<string, Operation> = {
  ...atEachDistance("write", (user, at) => user.write(at, 1, "w")),
  ...atEachDistance("punch", (user, at) => user.fallocate(PUNCH_HOLE | KEEP_SIZE, at, 1)),
  ...atEachDistance("zero", (user, at) => user.fallocate(ZERO_RANGE, at, 1)),
  ...atEachDistance("copy", (user, at) => user.copy(at)),
  ...atEachDistance("truncate", (user, at) => user.truncate(at)),
  "truncate to 0": (user) => user.truncate(0),
  O_TRUNC: (user) => user.truncate(0, "O_TRUNC"),
  extend: (user) => user.truncate(FAR + 12),
  allocate: (user, at) => user.fallocate(0, at, 4),
  append: (user) => user.write("end", 2, "a"),
  refill: async (user) => {
    for (const at of [9, FAR + 8]) await user.write(at, 5, "r");
  },
  compact: (user) => user.compact(),
  chmod: ({ mount, file }) => Promise.resolve(mount.fs.setattr(mount.caller, file.ino, { mode: 0o600 })),
};

interface Case {
  readonly late: string;
  /** The other mount's operations before the late write, between it and the outage, and during the outage. */
  readonly before: string[];
  readonly between: string[];
  readonly during: string[];
}

function allCases(): Case[] {
  const [lates, names] = [Object.keys(LATE_WRITES), Object.keys(OPERATIONS)];
  const none = { before: [], between: [], during: ["write beside it"] };
  const singles = lates.flatMap((late) =>
    names.flatMap((name) => (["before", "between", "during"] as const).map((phase) => ({ late, ...none, [phase]: [name] }))),
  );
  const pairs = names.flatMap((first, i) =>
    names.map((second, j) => ({ late: lates[(i + j) % lates.length], ...none, during: [first, second] })),
  );
  return [...singles, ...pairs].filter((_, index) => IS_LONG || index % DEFAULT_STRIDE === 0);
}

async function inGroups<T>(items: readonly T[], action: (item: T) => Promise<unknown>): Promise<void> {
  for (const group of Iterator.from(items).chunks(AT_ONCE)) await Promise.all(group.map(action));
}

test(
  "[SHARE-23] a late write is rejected if another mount has changed its bytes, and only then",
  async () => {
    using _ = spyOn(AgedFlushes.prototype, "start").mockImplementation(() => {});
    const node = await TestNode.start();
    const relay = await DelayRelay.open(node.address);
    const tenant = { node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
    const other = await LocalMount.start(tenant);
    const late = await LocalMount.start({ ...tenant, node: { address: relay.addr, identity: (name) => node.identity(name) } });
    await other.put("source", "c".repeat(100 * CELL));
    const runs = allCases().map((one, index) => ({ ...one, index, model: new Model(), ...LATE_WRITES[one.late] }));
    const operate = async (run, names: string[]): Promise<void> => {
      for (const name of names) {
        await OPERATIONS[name](run.other, run.at);
        await run.other.flush();
      }
    };

    await inGroups(runs, async (run) => {
      run.other = new User(other, await other.open(`${run.index}`), run.model);
      for (const at of [0, FAR]) await run.other.write(at, 4, "s");
      await run.other.flush();
    });
    await inGroups(runs, async (run) => {
      // The other mount sees the write only if it uses the file before the outage. Otherwise the model gets it when it is applied.
      run.isSeen = run.between.length > 0;
      run.writer = new User(late, await late.open(`${run.index}`), run.isSeen ? run.model : new Model());
      await operate(run, run.before);
      await run.write(run.writer);
      if (!run.isSeen && run.cutsAt !== undefined) run.model.truncate(run.cutsAt);
      await operate(run, run.between);
      // The late mount has had an exclusive lease so far, and now gets ranges instead.
      if (run.index % 2 === 0) await other.fs.getattr(run.other.file.ino);
    });
    await late.volume.namespace.shard.flush();

    compactedBytes = 0;
    const resume = relay.stall();
    await inGroups(runs, async (run) => {
      run.model.changed = [];
      await operate(run, run.during);
    });
    resume();

    const wrong: object[] = [];
    await inGroups(runs, async (run) => {
      const { model, at, writer } = run;
      const isChanged = run.late !== "appended" && model.changed.some(([from, to]) => from < at + 2 && to > at);
      const start = run.late === "appended" ? model.size : at;
      if (!run.isSeen && !isChanged) model.set(start, start + 2, "L");
      const outcome = await outcomeOf(late.fs.fsync(late.caller, writer.file.ino, writer.file.handle));
      const windows = [0, FAR, Math.max(0, model.size - WINDOW)];
      const expected = { outcome: isChanged ? "EIO" : "ok", size: model.size * CELL, text: windows.map((cell) => model.text(cell)) };
      const { size } = await other.fs.getattr(run.other.file.ino);
      const actual = { outcome, size, text: await Promise.all(windows.map((cell) => run.other.text(cell))) };
      if (!Bun.deepEquals(actual, expected))
        wrong.push({ case: `${run.late}: ${run.before} | ${run.between} | ${run.during}`, actual, expected });
    });
    for (const mount of [late, other]) await mount.opened.close();
    await node.stop();
    expect(wrong).toEqual([]);
    expect(compactedBytes).toBeGreaterThan(100 * CELL);
  },
  TIMEOUT_MS,
);
