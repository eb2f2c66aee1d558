// @needs build, root, FUSE
/** A mount for tests: `kiseki mount --foreground` on a directory of its own. Touch its files only from child processes: see run.ts. */

import { chownSync, existsSync, mkdirSync, openSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import type { TestHost } from "../cluster/test-network.ts";
import { configuredMountOptions } from "../configuration.ts";
import { DEADLINE_MS } from "../deadline.ts";
import { requireInvariants } from "../invariants.ts";
import type { TestNode } from "../node/test-node.ts";
import { KISEKI, onCleanUp, tempDirectory } from "../resources.ts";
import { cleanEnvironment, run } from "../run.ts";
import { declareFault } from "../warnings/warnings.ts";
import { killClient, untilDead } from "./mount-processes.ts";

/**
 * A command for bash in a long-lived private mount namespace. The namespace has copies of the mounts of the file's other tests, and these
 * would keep those mounts alive until it ends. It tries again after a failure, because a test may rename a mountpoint's parent meanwhile.
 */
export const FORGET_MOUNTS =
  "for attempt in 1 2 3 4 5; do if findmnt --raw --noheadings --output TARGET --types fuse.kiseki | xargs --no-run-if-empty umount -i -l 2> /dev/null; then break; fi; done";

const MOUNT_POLL_MS = 10;
/** Runs the suites with other options: KISEKI_TEST_MOUNT_OPTIONS=writeback_cache. A test's own options come first. */
const MORE_OPTIONS = process.env.KISEKI_TEST_MOUNT_OPTIONS === undefined ? [] : ["-o", process.env.KISEKI_TEST_MOUNT_OPTIONS];

/** A node, a cluster, or an address with credentials of the test's choice. */
type MountSource = Pick<TestNode, "addr" | "credentials"> & Partial<Pick<TestNode, "jobCredentials">>;

export interface TestMountOptions {
  /** Default: t. */
  tenant?: string;
  /** Default: default. */
  namespace?: string;
  /** Whether the mount uses the tenant's own credentials, where the configuration would give it a grant. */
  hasTenantKey?: boolean;
  /** More arguments of kiseki mount, such as ["-o", "allow_other"]. */
  args?: string[];
  env?: Record<string, string>;
  /** Default: the binary under test. */
  binary?: string;
  /** The host that runs the mount. */
  host?: TestHost;
  /** Builds the command line from kiseki's arguments, in place of `host` and `binary`. */
  via?: (command: readonly string[]) => string[];
  /** The user who owns the mountpoint, and the directory of the log and the cache. Default: root. */
  owner?: number;
  /** Where to mount. Default: a new directory. */
  path?: string;
  /** Default: a new directory of this mount's own. */
  cacheDir?: string;
}

export class TestMount implements AsyncDisposable {
  readonly path: string;
  readonly logFile: string;
  readonly cacheDir: string;
  readonly #process: Bun.Subprocess;

  private constructor(path: string, logFile: string, cacheDir: string, process: Bun.Subprocess) {
    this.path = path;
    this.logFile = logFile;
    this.cacheDir = cacheDir;
    this.#process = process;
  }

  /** Mounts, and waits until the mount responds. @throws Error with the client's messages. */
  static async mount(node: MountSource, options: TestMountOptions = {}): Promise<TestMount> {
    const tenant = options.tenant ?? "t";
    const namespace = options.namespace ?? "default";
    // The last release may not know the options under test.
    const isCurrent = (options.binary ?? KISEKI) === KISEKI;
    const granted = isCurrent && options.hasTenantKey !== true ? node.jobCredentials?.(tenant, namespace) : undefined;
    const credentials = await (granted ?? node.credentials(tenant));
    const directory = tempDirectory("mount-");
    const path = options.path ?? join(directory, "mnt");
    mkdirSync(path, { recursive: true });
    if (options.owner !== undefined) for (const owned of [directory, path]) chownSync(owned, options.owner, options.owner);
    const logFile = join(directory, "mount.log");
    const terminal = join(directory, "mount.out");
    const out = openSync(terminal, "a");
    const where = ["--data-addr", node.addr, "--tenant", tenant, "--namespace", namespace, "--credentials", credentials];
    const cacheDir = options.cacheDir ?? join(directory, "cache");
    const files = ["--cache-dir", cacheDir, "--log-file", logFile];
    const args = ["--foreground", ...(isCurrent ? [...configuredMountOptions(), ...MORE_OPTIONS] : []), ...(options.args ?? [])];
    const command = ["mount", path, ...where, ...files, ...args];
    const child = Bun.spawn(options.via?.(command) ?? [...(options.host?.via ?? []), options.binary ?? KISEKI, ...command], {
      env: cleanEnvironment(options.env),
      stdio: ["ignore", out, out],
    });
    const mount = new TestMount(path, logFile, cacheDir, child);
    onCleanUp({ end: () => mount.#end().then(() => requireInvariants(mount.log())), endNow: () => mount.#endNow() });
    const deadline = performance.now() + DEADLINE_MS;
    while (!isMounted(path)) {
      if (child.exitCode !== null || performance.now() > deadline) {
        await mount.#end();
        throw new Error(`kiseki mount failed (exit status ${child.exitCode}):\n${readFileSync(terminal, "utf8")}${mount.log()}`);
      }
      await Bun.sleep(MOUNT_POLL_MS);
    }
    // The kernel answers any other user's statfs by itself.
    const asOwner =
      options.owner === undefined ? [] : ["setpriv", `--reuid=${options.owner}`, `--regid=${options.owner}`, "--clear-groups"];
    const [program, ...words] = [...asOwner, "stat", "-f", path];
    const { status, stderr } = await run(program, words, { timeoutMs: DEADLINE_MS });
    if (status !== 0) {
      await mount.#end();
      throw new Error(`the mount does not respond: ${stderr}${mount.log()}`);
    }
    return mount;
  }

  /** The process that serves the mount. */
  get pid(): number {
    return findRuntimeEntry(this.path)?.pid ?? this.#process.pid;
  }

  /** The mount's first supervisor. The process that was started in the foreground becomes it. */
  get supervisorPid(): number {
    return this.#process.pid;
  }

  get isRunning(): boolean {
    return this.#process.exitCode === null && this.#process.signalCode === null;
  }

  log(): string {
    return existsSync(this.logFile) ? readFileSync(this.logFile, "utf8") : "";
  }

  /** Freezes the client: no request gets a reply until resume(). */
  freeze(): void {
    process.kill(this.pid, "SIGSTOP");
  }

  resume(): void {
    process.kill(this.pid, "SIGCONT");
  }

  /** Runs kiseki umount, which flushes everything and ends the client's process. @throws Error when that fails. */
  async unmount(): Promise<void> {
    const { status, stdout, stderr } = await run(KISEKI, ["umount", this.path], { timeoutMs: DEADLINE_MS });
    if (status !== 0) throw new Error(`kiseki umount: exit status ${status}\n${stdout}${stderr}${this.log()}`);
    await this.#process.exited;
  }

  /** kill -9 of the client, as in a crash, and removal of the dead mount. */
  async kill(): Promise<void> {
    declareFault();
    await this.#end();
  }

  async #end(): Promise<void> {
    const killed = killClient(this.path);
    this.#process.kill("SIGKILL");
    await this.#process.exited;
    for (let i = 0; i < 4 && isMounted(this.path); i++) await run("umount", ["-l", this.path]);
    await untilDead(killed);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#end();
  }

  #endNow(): void {
    killClient(this.path);
    this.#process.kill("SIGKILL");
    if (isMounted(this.path)) Bun.spawnSync(["umount", "-l", this.path], { stdio: ["ignore", "ignore", "ignore"] });
  }
}

/** Whether something is mounted at exactly this path (which must have no spaces). */
export function isMounted(path: string): boolean {
  return readFileSync("/proc/self/mountinfo", "utf8")
    .split("\n")
    .some((line) => line.split(" ")[4] === path);
}
