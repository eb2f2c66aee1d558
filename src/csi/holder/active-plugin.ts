/**
 * Chooses which of a machine's node plugins has the sockets and collects the mounts. Two run during an update, and either may die or restart.
 * A plugin becomes active when it starts, when the active one is dead, and when only the active one is stopping.
 *
 * A file names it. Each plugin reads the file in every round, so the last of two concurrent writers wins. Nothing depends on exclusion:
 * a mount accepts one live upgrade and one supervisor at a time.
 */
import { mkdirSync } from "node:fs";
import { dirname } from "node:path";
import { z } from "zod";
import { readJsonOrNull } from "#common/or-default.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import { isRunning, startTicksOf } from "#common/process/system/start-ticks.ts";

const recordSchema = z.object({ pid: z.int(), startTicks: z.string(), isStopping: z.boolean() });
type PluginRecord = z.infer<typeof recordSchema>;

export class ActivePlugin {
  readonly #path: string;
  readonly #own = { pid: process.pid, startTicks: startTicksOf(process.pid) ?? "" };
  #isStarting = true;

  constructor(path: string) {
    this.#path = path;
  }

  /** Returns whether this plugin is the active one now. @throws the system's errors */
  claim(isStopping: boolean): boolean {
    const active = this.#isStarting ? null : this.#read();
    if (active !== null && isRunning(active)) {
      const isOwn = active.pid === process.pid;
      if (isOwn && active.isStopping === isStopping) return true;
      if (!isOwn && (isStopping || !active.isStopping)) return false;
    }
    mkdirSync(dirname(this.#path), { recursive: true, mode: 0o750 });
    const record: PluginRecord = { ...this.#own, isStopping };
    replaceFileSync(this.#path, JSON.stringify(record), { temporary: `${this.#path}.${process.pid}`, isTransient: true });
    this.#isStarting = false;
    return true;
  }

  #read(): PluginRecord | null {
    return readJsonOrNull(this.#path, recordSchema);
  }
}
