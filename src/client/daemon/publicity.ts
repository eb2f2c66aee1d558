/** Writes the runtime entry and pid file by which kiseki umount and a service manager find the mount. Failures are only logged. */
import type { MountConfig } from "#common/config/mount-config.ts";
import type { Logger } from "#common/log.ts";
import { writePidFile } from "#common/process/lifecycle/pid-file.ts";
import { completeRuntimeEntry, writeRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";

export class Publicity {
  readonly #config: MountConfig;
  readonly #log: Logger;
  readonly #written: (() => void)[] = [];
  #isPublished = false;

  constructor(config: MountConfig, log: Logger) {
    this.#config = config;
    this.#log = log;
  }

  publish(mountpoint: string, source: string, control: string | null): void {
    const { credentialsPath, cacheDir, subdir, snapshot } = this.#config;
    this.#isPublished = true;
    this.#write("cannot write the runtime file: commands will be slower to find this mount", () =>
      this.#written.push(writeRuntimeEntry(mountpoint, control, credentialsPath, cacheDir, { subdir, snapshot, source })),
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
  isKeptBy(pid: number): void {
    if (!this.#isPublished) return;
    const { pidFile } = this.#config;
    this.#write("cannot update the runtime file", () => completeRuntimeEntry(pid === process.pid ? null : pid));
    if (pidFile === null) return;
    this.#write(`${pidFile} can't be written: a service manager will not find this mount's process`, () =>
      this.#written.push(writePidFile(pidFile, pid)),
    );
  }

  forget(): void {
    for (const remove of this.#written.splice(0)) remove();
  }
}
