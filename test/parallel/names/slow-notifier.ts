// @needs strace
/** Delays each notification that a mount writes to its kernel, as a busy machine does. */
import { readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../../support/deadline.ts";
import { cleanEnvironment, onCleanUp, tempDirectory } from "../../support/harness.ts";
import type { JobMount } from "../../support/mount/kinds.ts";

/** Whether a thread is a Worker that nobody traces. Workers write the notifications, and the main thread writes the replies. */
function isUntracedWorker(thread: string): boolean {
  try {
    return /^Name:[^\n]*Worker.*^TracerPid:\t0$/ms.test(readFileSync(`/proc/${thread}/status`, "utf8"));
  } catch (error) {
    if (error.code === "ENOENT" || error.code === "ESRCH") return false;
    throw error;
  }
}

export class SlowNotifier {
  readonly #trace = join(tempDirectory("strace-"), "trace");
  readonly #delayMs: number;

  constructor(delayMs: number) {
    this.#delayMs = delayMs;
    writeFileSync(this.#trace, "");
  }

  get hasDelayed(): boolean {
    return statSync(this.#trace).size > 0;
  }

  /** A mount starts its notifiers on demand, so call this before each round. */
  async attach(mount: JobMount): Promise<void> {
    const threads = readdirSync(`/proc/${mount.pid}/task`).filter(isUntracedWorker);
    if (threads.length === 0) return;
    const output = ["-qq", "-A", "-o", this.#trace, "-e", "signal=none"];
    const delay = ["-e", "trace=write", "-P", "/dev/fuse", "-e", `inject=write:delay_enter=${this.#delayMs}ms`];
    const tracer = Bun.spawn(["strace", ...output, ...delay, "-p", threads.join()], { env: cleanEnvironment(), stdout: "ignore" });
    const endNow = (): void => tracer.kill("SIGKILL");
    const end = async (): Promise<void> => {
      endNow();
      await tracer.exited;
    };
    onCleanUp({ end, endNow });
    await until(() => !threads.some(isUntracedWorker), "strace to attach");
  }
}
