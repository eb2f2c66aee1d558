/** The checks of `kiseki doctor` for the limits that a scheduler sets on a job. */
import type { MemoryBudget } from "#client/assembly/memory-budget.ts";
import {
  ADDRESS_SPACE_KIB,
  hasStrictOvercommit,
  memoryLimitsBelow,
  TASKS,
  taskLimitsBelow,
} from "#common/process/system/process-limits.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { type Diagnosis, well } from "./checks.ts";

export function memory({ warning, cacheL1MaxBytes, transferWorkers }: MemoryBudget): Diagnosis {
  const name = "memory";
  if (warning === null) return well(name, `enough for a cache of ${humanBytes(cacheL1MaxBytes)} and ${counted(transferWorkers, "worker")}`);
  const [found = "", cure = null] = warning.split("; ");
  return { name, state: "could", found, cure };
}

export function addressSpace(): Diagnosis {
  const name = "address space";
  const works = `ulimit -v ${ADDRESS_SPACE_KIB}`;
  const low = memoryLimitsBelow(ADDRESS_SPACE_KIB);
  if (low.length > 0) return { name, state: "could", found: `${low.join(", ")}: a busy mount may fail`, cure: `raise it; ${works} works` };
  const reserves = "a job's mount reserves about 30 GiB";
  if (!hasStrictOvercommit()) return well(name, `without a limit, ${reserves}, which takes no memory; ${works} works too`);
  const found = `vm.overcommit_memory is 2, and without a limit ${reserves} of the machine's CommitLimit`;
  return { name, state: "could", found, cure: `mount under ${works}, which lowers that; or sysctl vm.overcommit_memory=0, as root` };
}

export function threads(): Diagnosis {
  const name = "threads";
  const [low] = taskLimitsBelow(TASKS);
  if (low === undefined) return well(name, `ulimit -u is at least ${TASKS}`);
  return { name, state: "could", found: `${low}, for all processes and threads of this user`, cure: `ulimit -u ${TASKS}, or more` };
}
