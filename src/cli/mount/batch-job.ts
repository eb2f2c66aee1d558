/** The defaults of a mount in a batch job. A scheduler kills the job's processes when its script exits, so nothing would flush the mount. */
import type { GivenOption } from "#common/config/mount-options.ts";

/** Variables that schedulers set in a job. A false match only costs speed, so the general JOB_ID counts too. */
const JOB_VARIABLES = Object.values({
  slurm: ["SLURM_JOB_ID", "SLURM_JOBID"],
  pbsAndTorque: ["PBS_JOBID"],
  lsf: ["LSB_JOBID"],
  gridEngine: ["JOB_ID", "SGE_TASK_ID"],
  // A batch script is the first process of a nested instance, and has no FLUX_JOB_ID.
  flux: ["FLUX_JOB_ID", "FLUX_ENCLOSING_ID", "FLUX_URI"],
  htcondor: ["_CONDOR_JOB_AD", "_CONDOR_SCRATCH_DIR", "_CONDOR_SLOT"],
  oar: ["OAR_JOB_ID"],
  cobalt: ["COBALT_JOBID"],
  fujitsu: ["PJM_JOBID"],
  loadLeveler: ["LOADL_STEP_ID"],
  awsBatch: ["AWS_BATCH_JOB_ID"],
  azureBatch: ["AZ_BATCH_JOB_ID"],
  googleBatch: ["BATCH_TASK_INDEX"],
}).flat();

/** The weakest layer of options: wsync in a job. The mount of `kiseki run` does not need it, because its job waits for the flush. */
export function batchJobDefaults(isHeldByRun: boolean): GivenOption[] {
  const source = isHeldByRun ? undefined : JOB_VARIABLES.find((name) => (process.env[name] ?? "") !== "");
  return source === undefined ? [] : [{ name: "wsync", text: "true", source }];
}
