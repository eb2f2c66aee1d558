/**
 * A mount's control sockets: one in its pool, and one in the runtime directory, because a mount may have no pool. A logout or a cleaner of
 * /tmp can delete them and the runtime entry, so they are created again. Failures are only logged.
 */
import { lstat } from "node:fs/promises";
import { dirname, join } from "node:path";
import { failureOf } from "#client/assembly/error-messages.ts";
import { CONTROL_SOCKET, type ControlTarget } from "#client/control/control.ts";
import { type ControlServer, serveControl } from "#client/control/server.ts";
import { Upkeep } from "#common/async/upkeep.ts";
import { codeOf } from "#common/code-of.ts";
import type { Logger } from "#common/log.ts";
import {
  isRuntimeDirectoryAvoided,
  ownRuntimeFile,
  restoreRuntimeEntry,
  runtimeDirectory,
  runtimeSocketPath,
} from "#common/process/lifecycle/runtime-file.ts";
import { PathPlaces } from "#common/process/system/path-places.ts";
import { untilWritable } from "#common/process/system/until-writable.ts";

interface SocketOwner {
  readonly mountpoint: string;
  readonly target: ControlTarget;
  /** Returns null while the mount has no pool that it may write to. */
  readonly poolPath: () => string | null;
  readonly log: Logger;
}

export class ControlSockets {
  /** The socket for the first runtime entry. null: none could be opened. */
  readonly firstPath: string | null;
  readonly #owner: SocketOwner;
  readonly #servers: ControlServer[] = [];
  readonly #upkeep = new Upkeep(() => this.#restoreAll());
  #inRuntime: string | null;
  /** A check in a remote directory could hang, and would then keep a thread from the mount. */
  readonly #checksRuntime: boolean;
  #isRetired = false;

  constructor(owner: SocketOwner) {
    this.#owner = owner;
    const open = (what: string, pathOf: () => string): string | null => {
      try {
        return this.#listen(pathOf());
      } catch (error) {
        owner.log.warn({ err: error }, `cannot create the control socket ${what}`);
        return null;
      }
    };
    const pool = owner.poolPath();
    const inPool = pool === null ? null : open("in the pool: kiseki stage will not find this mount", () => join(pool, CONTROL_SOCKET));
    this.#inRuntime = open("in the runtime directory", () => runtimeSocketPath(owner.mountpoint));
    this.firstPath = this.#inRuntime ?? inPool;
    this.#checksRuntime = !isRuntimeDirectoryAvoided() && this.#isLocal(runtimeDirectory());
  }

  #listen(path: string): string {
    const { target, log } = this.#owner;
    this.#servers.push(serveControl(path, target, { log, describe: failureOf }));
    return path;
  }

  #isLocal(path: string): boolean {
    return new PathPlaces(this.#owner.mountpoint).of(path) === "local";
  }

  /** Creates the missing files now. Never rejects. */
  restore(): Promise<void> {
    return this.#upkeep.run();
  }

  async #restoreAll(): Promise<void> {
    const note = (err: unknown): void => this.#owner.log.debug({ err }, "cannot restore a control socket");
    if (this.#checksRuntime) await this.#restoreInRuntime().catch(note);
    await this.#restoreInPool().catch(note);
  }

  async #restoreInRuntime(): Promise<void> {
    const socket = (await isMissing(this.#inRuntime)) ? null : this.#inRuntime;
    if (socket !== null && !(await isMissing(ownRuntimeFile()))) return;
    // After a logout the directory is in TMPDIR, which may even be inside this mount.
    const directory = runtimeDirectory();
    if (!this.#isLocal(directory)) return;
    await untilWritable(dirname(directory));
    if (this.#isRetired) return;
    this.#inRuntime = socket ?? this.#listen(runtimeSocketPath(this.#owner.mountpoint));
    restoreRuntimeEntry(this.#inRuntime);
  }

  async #restoreInPool(): Promise<void> {
    const pool = this.#owner.poolPath();
    if (pool !== null && (await isMissing(join(pool, CONTROL_SOCKET))) && !this.#isRetired) this.#listen(join(pool, CONTROL_SOCKET));
  }

  /** Stops restoring, because the mount has ended or has another process. */
  retire(): void {
    this.#isRetired = true;
    this.#upkeep[Symbol.dispose]();
  }

  async close(): Promise<void> {
    for (const server of this.#servers.splice(0)) await server.close();
  }
}

async function isMissing(path: string | null): Promise<boolean> {
  return (
    path === null ||
    (await lstat(path).then(
      () => false,
      (error: unknown) => codeOf(error) === "ENOENT",
    ))
  );
}
