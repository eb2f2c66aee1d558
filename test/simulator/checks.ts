/** The rules that all workloads share: which errors have a cause, and which writes a reader must find. */
import { type Application, brief, CallError } from "./application.ts";
import type { Mount } from "./mount.ts";
import { scheduler } from "./runtime/scheduler.ts";
import type { Period, World } from "./world.ts";

/** SHARE-6: calls fail after an outage this long. */
const TIMEOUT_MS = { default: 300_000, soft: 30_000, hard: Number.POSITIVE_INFINITY };
/** A call's wait exceeds the outage by the time to reconnect, and by the 15 s in which a restarted node waits for its mounts. */
const RETURN_MS = 22_000;

export interface Tolerance {
  /** Errors that are ordinary results of the step. */
  readonly expected?: readonly string[];
  /** Other mounts change the same files, so a mount that was cut off can have a conflict to report. */
  readonly mayConflict?: boolean;
  /** Other mounts want the same lock, so a mount that was cut off can be fenced. */
  readonly mayBeFenced?: boolean;
  /** Other mounts delete the open file, and a mount that is cut off can't tell the node that it has it open. */
  readonly mayLoseOpenFile?: boolean;
  /** A command, which waits less long for a node than a system call does. */
  readonly isCommand?: boolean;
}

function hasCause({ world, mount }: Application, error: CallError, stepMs: number, tolerance: Tolerance): boolean {
  if (tolerance.expected?.includes(error.code)) return true;
  if (error.code === "ENOSPC") return world.wasDiskFull;
  if (world.powerLostMs > 0 && ["EIO", "ESTALE", "ENOENT"].includes(error.code)) return true;
  // A power loss brings deleted entries back, and a mount that is cut off lists a directory as it last knew it (OUTAGE-1).
  if (error.code === "ENOTEMPTY") return world.powerLostMs > 0 || world.wasCutOff(mount);
  if (error.code === "ESTALE") return tolerance.mayLoseOpenFile === true && world.wasCutOff(mount, stepMs);
  if (error.code !== "EIO") return false;
  if (world.outageMs(mount, error.startedMs) >= TIMEOUT_MS[mount.config.waitMode.kind] - RETURN_MS) return true;
  return (tolerance.mayBeFenced === true || tolerance.isCommand === true) && world.wasCutOff(mount, stepMs);
}

/** Runs a step of an application. A call that fails without a cause is a finding. @returns the error, if one ended the step */
export async function attempt(app: Application, step: () => Promise<unknown>, tolerance: Tolerance = {}): Promise<CallError | null> {
  const { world, mount } = app;
  const stepMs = scheduler.nowMs;
  try {
    await step();
    return null;
  } catch (error) {
    if (!(error instanceof CallError)) throw error;
    const text = `${app} ${error.message}`;
    if (error.code === "EIO") world.mountsWithErrors.add(mount);
    if (hasCause(app, error, stepMs, tolerance)) return error;
    if (tolerance.mayConflict && error.code === "EIO" && world.wasCutOff(mount)) world.conflictReports.push({ mount, text });
    else world.history.find(`${error.code} from ${error.call} ${world.wasCutOff(mount) ? "after an outage" : "without an outage"}`, text);
    return error;
  }
}

/** Bytes that an application writes once, and that are found nowhere else. */
export class Write {
  readonly id: string;
  readonly text: string;
  readonly app: Application;
  readonly startedMs = scheduler.nowMs;
  /** When close() or fsync() returned success. */
  closedMs = Number.POSITIVE_INFINITY;
  syncedMs = Number.POSITIVE_INFINITY;

  /** The text is one line of `length` bytes, or as many as the id needs. */
  constructor(app: Application, length: number) {
    this.app = app;
    this.id = `${app.name}.${++app.writes}`;
    this.text = `${`${this.id} `.padEnd(length - 1, `${app.writes}${app.name}`)}\n`;
    app.world.writtenMs.set(this.id, this.startedMs);
  }

  closed(): void {
    this.closedMs = Math.min(this.closedMs, scheduler.nowMs);
  }

  synced(): void {
    this.closed();
    this.syncedMs = Math.min(this.syncedMs, scheduler.nowMs);
  }

  /** WRITE-3, WRITE-4: whether it must exist at the end of the run. */
  get mustSurvive(): boolean {
    return Number.isFinite(this.app.world.powerLostMs > 0 ? this.syncedMs : this.closedMs);
  }

  /** SNAP-1: whether a snapshot of that period must have it. */
  mustBeIn({ fromMs, reachable }: Period): boolean {
    return this.closedMs <= fromMs && reachable.has(this.app.mount);
  }

  missedBy(snapshot: Application, path: string): void {
    snapshot.world.history.find("closed data is not in a snapshot", `${this.id} is not in ${path} on ${snapshot.mount.name}`);
  }

  /** SHARE-1, less OUTAGE-1 and BUFFER-5: whether an open() that began at `openedMs` must find it. */
  mustBeSeen({ world, mount }: Application, openedMs: number): boolean {
    const writer = this.app.mount;
    if (mount !== writer && world.wasCutOff(mount, openedMs)) return false;
    if (this.syncedMs <= openedMs) return true;
    return this.closedMs <= openedMs && world.powerLostMs === 0 && (mount === writer || !world.wasCutOff(writer, openedMs));
  }
}

/** Writes that were not in their place. Each must be in .kiseki/recovered at the end, and reported. */
export class Missing {
  readonly #world: World;
  readonly #writes = new Map<Write, { rule: string; where: string }>();

  /** The content of other files that count as recovered, such as the sources of discarded renames. */
  readonly kept: string[] = [];

  constructor(world: World) {
    this.#world = world;
  }

  /** `mayConflict`: other mounts change the same file. */
  add(write: Write, reader: Application, path: string, mayConflict: boolean): void {
    const world = this.#world;
    const state = Number.isFinite(write.syncedMs) ? "fsynced" : "closed";
    const rule = world.isOver ? `${state} data is lost` : `${state} data is not visible`;
    const where = `${write.id} of ${write.app} is not in ${path} on ${reader.mount.name}`;
    if (!mayConflict || state === "fsynced" || !world.wasCutOff(write.app.mount, write.startedMs)) world.history.find(rule, where);
    else {
      world.history.note("checker", where);
      this.#writes.set(write, { rule, where });
    }
  }

  /** `recovered`: the content of each file in .kiseki/recovered. */
  verify(recovered: readonly string[]): void {
    const { history, conflictReports, mountsWithErrors } = this.#world;
    const isReported = (mount: Mount): boolean => mountsWithErrors.has(mount);
    for (const [write, { rule, where }] of this.#writes) {
      if (![...recovered, ...this.kept].some((content) => content.includes(write.text)))
        history.find(rule, `${where}, nor in .kiseki/recovered`);
      else if (!isReported(write.app.mount)) history.find("a conflict is not reported", `${where}: ${brief(write.text)}`);
    }
    for (const { mount, text } of conflictReports) if (!history.conflicted.has(mount.name)) history.find("EIO without a conflict", text);
  }
}
