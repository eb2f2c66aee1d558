/** A model of files that one application changes one after the other. It remembers every state, and so knows the content of a snapshot or a staged dataset. */
import { type Application, brief, CallError } from "./application.ts";
import type { Mount } from "./mount.ts";
import { scheduler } from "./runtime/scheduler.ts";
import type { Period, World } from "./world.ts";

/** null: there is no such file. undefined: it is unknown. */
export type Content = string | null | undefined;

export function orAbsent(error: unknown): null {
  if (error instanceof CallError && error.code === "ENOENT") return null;
  throw error;
}

interface Change {
  readonly mount: Mount;
  readonly content: Content;
  readonly fromMs: number;
  /** A change that has failed never ends: it may take effect at any time. */
  toMs: number;
}

export class Model {
  readonly paths: readonly string[];
  readonly #world: World;
  readonly #changes = new Map<string, Change[]>();
  readonly #read: (app: Application, path: string) => Promise<string>;

  constructor(world: World, paths: readonly string[], read = (app: Application, path: string) => app.readFile(path)) {
    this.#world = world;
    this.paths = paths;
    this.#read = read;
  }

  /** `work` gives these paths their content, and closes its files. */
  async change({ mount }: Application, contents: Readonly<Record<string, Content>>, work: () => Promise<unknown>): Promise<void> {
    const changes = Object.entries(contents).map(([path, content]) => {
      const change = { mount, content, fromMs: scheduler.nowMs, toMs: Number.POSITIVE_INFINITY };
      this.#changes.set(path, [...(this.#changes.get(path) ?? []), change]);
      return change;
    });
    await work();
    for (const change of changes) change.toMs = scheduler.nowMs;
  }

  /** As the application that changes it sees it now. */
  current(path: string): Content {
    return this.at(path, this.#now());
  }

  #now(): Period {
    const { powerLostMs, mounts } = this.#world;
    return { fromMs: scheduler.nowMs, toMs: Number.POSITIVE_INFINITY, reachable: new Set(powerLostMs === 0 ? mounts : []) };
  }

  at(path: string, { fromMs, toMs, reachable }: Period): Content {
    const begun = (this.#changes.get(path) ?? []).filter((change) => change.fromMs <= toMs);
    if (begun.some((change) => change.toMs > fromMs || !reachable.has(change.mount))) return undefined;
    return begun.length === 0 ? null : begun[begun.length - 1].content;
  }

  read(app: Application, path: string): Promise<string | null> {
    return this.#read(app, path).catch(orAbsent);
  }

  /** `view` names the state for the finding, as in "a snapshot". */
  compare(app: Application, view: string, path: string, found: string | null, expected: Content): void {
    if (expected === undefined || found === expected) return;
    const show = (content: string | null): string => (content === null ? "no file" : brief(content));
    this.#world.history.find(`${view} differs from the model`, `${app} read ${show(found)} in ${path}, expected ${show(expected)}`);
  }

  /** On any mount, concurrently with the changes. */
  async checkLive(app: Application, path: string, view = "a file"): Promise<void> {
    const fromMs = scheduler.nowMs;
    const found = await this.read(app, path);
    if (!this.#world.wasCutOff(app.mount, fromMs)) this.compare(app, view, path, found, this.at(path, this.#world.periodSince(fromMs)));
  }

  readonly checkSnapshot = async (app: Application, period: Period): Promise<void> => {
    for (const path of this.paths) this.compare(app, "a snapshot", path, await this.read(app, path), this.at(path, period));
  };

  /** When all mounts are flushed. */
  readonly verify = async (app: Application): Promise<void> => {
    for (const path of this.paths) this.compare(app, "a file", path, await this.read(app, path), this.current(path));
  };
}
