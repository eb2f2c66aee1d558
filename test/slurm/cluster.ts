// @needs slurmctld
/** A real Slurm cluster (boot.sh), configured with the lines that docs/operate/SLURM-SETUP.md gives. */
import { copyFileSync, cpSync, existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanEnvironment, KISEKI, onCleanUp, run, tempDirectory } from "../support/harness.ts";
import { withoutProgress } from "../support/progress.ts";
import type { RunResult } from "../support/run.ts";
import { createRelay } from "./relay.ts";

const REPO = join(import.meta.dir, "../..");
/** Each check starts several processes, so the pauses between them double up to a limit. */
const POLL_MIN_MS = 100;
const POLL_MAX_MS = 600;
/** For anything that Slurm does; it takes seconds on an idle machine. */
const TIMEOUT_MS = 150_000;
const FINAL_STATES = ["COMPLETED", "FAILED", "CANCELLED", "TIMEOUT"];

/** The fenced blocks of docs/use/SLURM.md, in order. A script's `name` ends the sentence before it. */
export const BLOCKS = Array.from(
  readFileSync(join(REPO, "docs/use/SLURM.md"), "utf8").matchAll(/(?:`([\w.-]+)`:\n\n)?^(```(\w+)\n(.*?)^```)$/gms),
  ([, name = "", text = "", language = "", code = ""]) => ({ name, text, language, code }),
);
/** The scripts and settings among them. */
export const DOCUMENTED = BLOCKS.filter(({ language }) => language !== "console").map(({ code }) => code);

export const SCRIPTS = "/usr/share/kiseki/slurm";
export const CONF = "/etc/kiseki/slurm.conf";
/** The recipe's lines for Slurm's slurm.conf. */
export const SITE_CONF = /^```ini\n(.*?)^```$/ms.exec(readFileSync(join(REPO, "docs/operate/SLURM-SETUP.md"), "utf8"))?.[1] ?? "";
export const INSTALL = `install -D -m 600 ${SCRIPTS}/kiseki.conf ${CONF}\n`;
export const INSTALL_ISSUER = `install -D -m 600 ${SCRIPTS}/grants.conf /etc/kiseki/grants.conf\n`;
/** A grant command that runs grant.sh as sshd would for the key of compute1. */
export const TO_ISSUER = `#!/bin/sh\nSSH_ORIGINAL_COMMAND="$*" exec ${SCRIPTS}/grant.sh compute1\n`;
export const CONNECTION = "KISEKI_DATA_ADDR=node1:9100 KISEKI_TENANT=acme";

export interface JobResult {
  readonly state: string;
  /** STATUS:SIGNAL */
  readonly exitCode: string;
  readonly output: string;
}

export class SlurmCluster {
  readonly #directory: string;

  private constructor(directory: string) {
    this.#directory = directory;
  }

  /** Without `hasStorageNode`, the test starts its own storage. */
  static async start(siteConf: string, { hasStorageNode = true } = {}): Promise<SlurmCluster> {
    const directory = tempDirectory("slurm-");
    copyFileSync(KISEKI, join(directory, "kiseki"));
    cpSync(join(REPO, "contrib/slurm"), join(directory, "slurm"), { recursive: true });
    writeFileSync(join(directory, "site.conf"), siteConf);
    if (!hasStorageNode) writeFileSync(join(directory, "own-storage"), "");
    const log = join(directory, "boot.log");
    const boot = Bun.spawn([join(import.meta.dir, "boot.sh"), "start", directory], {
      env: cleanEnvironment(),
      stdio: ["pipe", "ignore", Bun.file(log)],
    });
    const endNow = () => void boot.stdin.end();
    onCleanUp({
      endNow,
      end: async () => {
        endNow();
        await boot.exited;
      },
    });
    const cluster = new SlurmCluster(directory);
    await cluster.untilTrue("the cluster's start", async () => {
      if (boot.exitCode !== null) throw new Error(`boot.sh failed:\n${readFileSync(log, "utf8")}`);
      return existsSync(join(directory, "ready"));
    });
    return cluster;
  }

  get #pid(): string {
    return readFileSync(join(this.#directory, "pid"), "utf8").trim();
  }

  /** Connects a port on the cluster's loopback to one on the test's. */
  async forward(port: number, hostPort: number): Promise<void> {
    const socket = join(this.#directory, `${port}.sock`);
    const outer = createRelay({ host: "127.0.0.1", port: hostPort });
    await new Promise<void>((resolve) => outer.listen(socket, resolve));
    const relay = [process.execPath, join(import.meta.dir, "relay.ts"), String(port), socket];
    const inner = Bun.spawn(["nsenter", "--target", this.#pid, "--net", ...relay], { stdout: "pipe" });
    const endNow = (): void => {
      inner.kill("SIGKILL");
      outer.close();
    };
    onCleanUp({
      endNow,
      end: async () => {
        endNow();
        await inner.exited;
      },
    });
    await inner.stdout.getReader().read();
  }

  /** Runs a bash script on the node, as root. */
  root(script: string, stdin = ""): Promise<RunResult> {
    const shell = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "bash", "-ec", script];
    return run("nsenter", ["--target", this.#pid, "--mount", "--net", "--pid", "--uts", "--ipc", ...shell], {
      stdin,
      timeoutMs: TIMEOUT_MS,
    });
  }

  /** As root(), but the script must succeed. Returns standard output without the last newline. */
  async ok(script: string, stdin = ""): Promise<string> {
    const { status, stdout, stderr } = await this.root(script, stdin);
    if (status !== 0) throw new Error(`${script}: exit status ${status}\n${stdout}${stderr}`);
    return stdout.trimEnd();
  }

  /** Runs a script as a user, in its home, with a runtime directory that the compute node lacks, as after ssh to a login node. */
  asUser(script: string, user = "jobuser"): Promise<string> {
    const become = `setpriv --reuid=${user} --regid=${user} --init-groups env HOME=$PWD XDG_RUNTIME_DIR=/run/user/login`;
    return this.ok(`cd ~${user}; ${become} bash -ec "$(cat)"`, script);
  }

  /** Runs one of the scripts by hand, as slurmd would for a job that Slurm does not know. */
  byHand(script: string, job: number, comment = ""): Promise<RunResult> {
    return this.root(`env -i SLURM_JOB_ID=${job} SLURM_JOB_USER=jobuser SLURM_JOB_COMMENT="$(cat)" ${SCRIPTS}/${script}`, comment);
  }

  /** Runs an sbatch command line, and returns the job's id. */
  async submit(command: string, user?: string): Promise<string> {
    return (await this.asUser(command, user)).replace("Submitted batch job ", "");
  }

  async state(job: string): Promise<string> {
    return await this.ok(`squeue --noheader --states=all --jobs=${job} --format=%T`);
  }

  /**
   * The state of each node with its flags, such as IDLE or IDLE+DRAIN. It omits PLANNED, which says nothing about the node's health: the
   * backfill scheduler sets that flag for a pending job, and leaves it after the job's end, until a later cycle.
   */
  async nodeStates(): Promise<string[]> {
    const states = (await this.ok("scontrol show nodes")).match(/(?<=^ +State=)\S+/gm) ?? [];
    return states.map((state) => state.replace("+PLANNED", ""));
  }

  /** Waits until a script succeeds. */
  async until(script: string): Promise<void> {
    await this.untilTrue(script, async () => (await this.root(script)).status === 0);
  }

  /** Waits until the job and its Epilog have ended, and returns its state. */
  async ended(job: string): Promise<string> {
    await this.untilTrue(`the end of job ${job}`, async () => FINAL_STATES.includes(await this.state(job)));
    return await this.state(job);
  }

  async result(job: string, user = "jobuser"): Promise<JobResult> {
    const state = await this.ended(job);
    const exitCode = /\bExitCode=(\S+)/.exec(await this.ok(`scontrol show job ${job}`))?.[1] ?? "";
    return { state, exitCode, output: withoutProgress(await this.ok(`cat ~${user}/slurm-${job}.out`)).trimEnd() };
  }

  async untilTrue(what: string, condition: () => Promise<boolean>): Promise<void> {
    const deadline = performance.now() + TIMEOUT_MS;
    for (let pauseMs = POLL_MIN_MS; !(await condition()); pauseMs = Math.min(2 * pauseMs, POLL_MAX_MS)) {
      if (performance.now() > deadline) {
        const logs = await run("tail", ["-n", "20", "boot.log", "slurmctld.log", "compute1.log", "compute2.log"], { cwd: this.#directory });
        const processes = await this.root("ps -e --forest -o pid,stat,etimes,wchan:20,args");
        throw new Error(`timed out waiting for: ${what}\n${logs.stdout}\n${processes.stdout}`);
      }
      await Bun.sleep(pauseMs);
    }
  }
}
