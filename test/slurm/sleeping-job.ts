/** A Slurm job that only sleeps, in a cluster without a Prolog and an Epilog. The test calls those scripts as slurmd does. */
import { expect } from "bun:test";
import type { RunResult } from "../support/run.ts";
import { CONNECTION, SCRIPTS, type SlurmCluster } from "./cluster.ts";

export const QUIET = { status: 0, stdout: "", stderr: "" };

export class Job {
  /** The test sets this before its first job. */
  static slurm: SlurmCluster;
  static readonly running = new Set<Job>();
  readonly id: string;
  readonly #user: string;

  private constructor(id: string, user: string) {
    this.id = id;
    this.#user = user;
  }

  static async submit(user = "jobuser"): Promise<Job> {
    const id = await Job.slurm.submit("sbatch --wrap 'exec sleep 600'", user);
    await Job.slurm.untilTrue(`the start of job ${id}`, async () => (await Job.slurm.state(id)) === "RUNNING");
    const job = new Job(id, user);
    Job.running.add(job);
    return job;
  }

  /** Starts a job whose Prolog has nothing to report. */
  static async start(comment: string, user?: string): Promise<Job> {
    const job = await Job.submit(user);
    expect(await job.call("prolog.sh", comment)).toMatchObject(QUIET);
    return job;
  }

  call(script: string, comment = ""): Promise<RunResult> {
    const job = `SLURM_JOB_ID=${this.id} SLURM_JOB_USER=${this.#user} SLURM_JOB_COMMENT="$(cat)"`;
    return Job.slurm.root(`env -i SLURM_CONF=/etc/slurm/slurm.conf SLURMD_NODENAME=compute1 ${job} ${SCRIPTS}/${script}`, comment);
  }

  /** Runs a script as a task that has inherited the variables in `inherited`. */
  task(script: string, inherited = ""): Promise<string> {
    const taskProlog = `eval "$(${SCRIPTS}/task-prolog.sh | sed '/^print /d')"`;
    return Job.slurm.asUser(
      `unset XDG_RUNTIME_DIR; export ${CONNECTION} SLURM_JOB_ID=${this.id} ${inherited}; ${taskProlog}; ${script}`,
      this.#user,
    );
  }

  /** "kept", "private", or "" without staged data. */
  staging(inherited = ""): Promise<string> {
    return this.task(`echo \${KISEKI_CACHE_SHARED:+kept} \${KISEKI_CACHE_POOL_ID:+private}`, inherited);
  }

  async end(): Promise<void> {
    Job.running.delete(this);
    expect((await this.call("epilog.sh")).status).toBe(0);
    await Job.slurm.ok(`scancel ${this.id}`);
  }
}
