// @needs build, root, FUSE
/** A scratch machine: one bash in its own mount, network and pid namespaces, where the directories that the manual names are empty. */
import { existsSync, mkdirSync, readFileSync, rmSync, symlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import { REPO } from "../runner/repo.ts";
import { FORGET_MOUNTS } from "../support/mount/test-mount.ts";
import { KISEKI, onCleanUp, tempDirectory } from "../support/resources.ts";

const COMMAND_TIMEOUT_MS = 120_000;
/** The pauses between checks for the end of a command double up to a limit. */
const POLL_MIN_MS = 10;
const POLL_MAX_MS = 80;

export class Machine {
  readonly #directory = tempDirectory("examples-");
  readonly #shell: Bun.Subprocess<"pipe", "ignore", "inherit">;
  #count = 0;

  private constructor() {
    const home = join(this.#directory, "home");
    mkdirSync(home);
    symlinkSync(dirname(KISEKI), join(home, "dist"));
    this.#shell = Bun.spawn(["unshare", "-m", "-n", "-p", "--kill-child", "--mount-proc", "bash", "--norc", "--noprofile"], {
      cwd: home,
      stdio: ["pipe", "ignore", "inherit"],
      env: {
        PATH: `/usr/local/bin:${dirname(KISEKI)}:/usr/sbin:/usr/bin:/sbin:/bin`,
        HOME: home,
        REPO,
        MINIO: process.env.MINIO,
        RCLONE: process.env.RCLONE,
        AWS_EC2_METADATA_DISABLED: "true",
      },
    });
    onCleanUp({ end: () => this.end(), endNow: () => this.#shell.kill("SIGKILL") });
  }

  static async start(): Promise<Machine> {
    const machine = new Machine();
    await machine.run(`${FORGET_MOUNTS}; source "$REPO/test/docs/machine.sh" && isolate`);
    return machine;
  }

  /** Returns the command's output. @throws Error with that output if its exit status is another */
  async run(command: string, expected = 0): Promise<string> {
    const base = join(this.#directory, String(this.#count++));
    this.#shell.stdin.write(`{\n${command}\n} > ${base}.out 2>&1 < /dev/null; echo $? > ${base}.status\n`);
    this.#shell.stdin.flush();
    const read = (suffix: string): string => (existsSync(base + suffix) ? readFileSync(base + suffix, "utf8") : "");
    const deadline = performance.now() + COMMAND_TIMEOUT_MS;
    for (let pauseMs = POLL_MIN_MS; read(".status") === ""; pauseMs = Math.min(2 * pauseMs, POLL_MAX_MS)) {
      if (performance.now() > deadline || this.#shell.exitCode !== null) throw new Error(`did not end: ${command}\n${read(".out")}`);
      await Bun.sleep(pauseMs);
    }
    if (Number(read(".status")) !== expected) throw new Error(`${command}\n  exit status ${read(".status")}${read(".out")}`);
    return read(".out");
  }

  /** The end of the namespace's first process kills all others, and unshare exits after them. */
  async end(): Promise<void> {
    if (!existsSync(this.#directory)) return;
    const isIdle = existsSync(join(this.#directory, `${this.#count - 1}.status`));
    if (isIdle) this.#shell.stdin.end();
    else this.#shell.kill("SIGKILL");
    await this.#shell.exited;
    rmSync(this.#directory, { recursive: true, force: true });
  }
}
