/** Writes the runtime entry and pid file by which kiseki umount and a service manager find the mount. Failures are only logged. */
import { dirname } from "node:path";
import type { MountConfig } from "#common/config/mount-config.ts";
import type { Logger } from "#common/log.ts";
import { writePidFile } from "#common/process/lifecycle/pid-file.ts";
import { completeRuntimeEntry, removeRuntimeEntry, writeRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { untilWritable } from "#common/process/system/until-writable.ts";

export class Publicity {
  readonly #config: MountConfig;
  readonly #log: Logger;
  readonly #written: (() => void)[] = [];
  #isPublished = false;
  /** The directories of the runtime entry and the pid file. */
  #directories: string[] = [];
  /** The pid to publish. null: there is none yet, or the mount has ended. */
  #pid: number | null = null;

  constructor(config: MountConfig, log: Logger) {
    this.#config = config;
    this.#log = log;
  }

  publish(mountpoint: string, source: string, control: string | null): void {
    const { credentialsPath, cacheDir, subdir, snapshot, pidFile } = this.#config;
    this.#directories = [control, pidFile].flatMap((path) => (path === null ? [] : dirname(path)));
    this.#isPublished = true;
    this.#written.push(removeRuntimeEntry);
    this.#write("cannot write the runtime file: commands will be slower to find this mount", () =>
      writeRuntimeEntry(mountpoint, control, credentialsPath, cacheDir || null, { subdir, snapshot, source }),
    );
  }

  #write(otherwise: string, write: () => void): void {
    try {
      write();
    } catch (error) {
      this.#log.warn({ err: error }, otherwise);
    }
  }

  /** Publishes the pid that represents the mount: the supervisor's, if there is one. Before publish(), it does nothing. */
  isRepresentedBy(pid: number): void {
    if (!this.#isPublished) return;
    const isServing = this.#pid !== null;
    this.#pid = pid;
    // A dead supervisor is replaced while applications use the mount, and they must not wait for a directory that hangs.
    if (isServing) void Promise.all(this.#directories.map(untilWritable)).then(() => this.#writePid());
    else this.#writePid();
  }

  #writePid(): void {
    const pid = this.#pid;
    if (pid === null) return;
    const { pidFile } = this.#config;
    this.#write("cannot update the runtime file", () => completeRuntimeEntry(pid === process.pid ? null : pid));
    if (pidFile === null) return;
    this.#write(`${pidFile} can't be written: a service manager will not find this mount's process`, () =>
      this.#written.push(writePidFile(pidFile, pid)),
    );
  }

  forget(): void {
    this.#pid = null;
    for (const remove of this.#written.splice(0)) remove();
  }
}
