#!/bin/bash
# Slurm's TaskProlog: passes on to each task what prolog.sh has prepared. It runs as the job's user, for every job, so it reads no settings and fails
# only a job that the Prolog has refused, or whose mount is missing.
# The job's own PATH can be anything.
PATH=/usr/bin:/bin
JOB_STATE=/run/kiseki-slurm/job-${SLURM_JOB_ID:-}

# tell FILE: Slurm copies "print" lines to the task's output, and discards standard error.
tell() { while IFS= read -r line; do printf 'print %s\n' "$line"; done <"$1"; }

if [ -r "$JOB_STATE.failed" ]; then
  tell "$JOB_STATE.failed"
  exit 1
fi
# Once for each node and step, not for each task.
if [ -r "$JOB_STATE.warning" ] && [ "${SLURM_LOCALID:-0}" = 0 ]; then tell "$JOB_STATE.warning"; fi

# A job that another job has submitted inherits that job's variables, which name a directory that will be deleted.
if [ -n "${KISEKI_SLURM_JOB:-}" ] && [ "$KISEKI_SLURM_JOB" != "${SLURM_JOB_ID:-}" ]; then
  printf 'unset %s\n' KISEKI_SLURM_JOB KISEKI_CACHE_DIR KISEKI_CACHE_POOL_ID KISEKI_CACHE_ENCRYPTION KISEKI_MOUNTPOINT KISEKI_RESULTS KISEKI_SNAPSHOT KISEKI_NAMESPACE
  # The tenant of the other job's account is dropped too, but a tenant that the user has set stays.
  if [[ -n ${KISEKI_SLURM_TENANT:-} && $KISEKI_SLURM_TENANT = "${KISEKI_TENANT:-}" ]]; then printf 'unset %s\n' KISEKI_TENANT KISEKI_SLURM_TENANT; fi
elif [[ ${KISEKI_CACHE_DIR:-} = */job-${SLURM_JOB_ID:-} ]] && ! grep -qs ^KISEKI_CACHE_DIR= "$JOB_STATE.env"; then
  # srun passes the first node's variables to all others, also to one where the Prolog has staged nothing.
  printf 'unset %s\n' KISEKI_CACHE_DIR KISEKI_CACHE_POOL_ID KISEKI_CACHE_ENCRYPTION KISEKI_MOUNTPOINT KISEKI_RESULTS
fi

# The links to kept pools belong to one job on one node. A directory that the user has chosen stays.
if [[ ${KISEKI_CACHE_SHARED:-} =~ /job-[0-9]+\.shared$ ]]; then echo unset KISEKI_CACHE_SHARED; fi

if [ -r "$JOB_STATE.grant" ]; then
  printf 'export KISEKI_CREDENTIALS=%s\n' "$JOB_STATE.grant"
elif [[ ${KISEKI_CREDENTIALS:-} = /run/kiseki-slurm/* ]]; then
  echo unset KISEKI_CREDENTIALS
fi

[ -r "$JOB_STATE.env" ] || exit 0
printf 'export KISEKI_SLURM_JOB=%s\n' "$SLURM_JOB_ID"
while IFS='=' read -r name value; do
  [ "$name" != KISEKI_CACHE_DIR ] || cache=$value
  # The job's first node may have staged privately, and srun passes on the id of that pool.
  [ "$name" != KISEKI_CACHE_SHARED ] || echo unset KISEKI_CACHE_POOL_ID
  # The job would write into the bare directory, which the Epilog deletes.
  if [[ $name = KISEKI_MOUNTPOINT || $name = KISEKI_RESULTS ]] && ! findmnt --nocanonicalize --mountpoint "$value" >/dev/null; then
    printf 'print kiseki: %s is not mounted for job %s: it was unmounted, or is outside its mount namespace; see docs/use/SLURM.md\n' "$value" "$SLURM_JOB_ID"
    exit 1
  fi
  # The first mount adopts the staged pool and deletes it when it ends. A later step starts with an empty cache.
  if [ "$name" = KISEKI_CACHE_POOL_ID ] && ! compgen -G "${cache:-}/*/$value" >/dev/null; then
    printf 'unset %s\n' "$name"
  else
    printf 'export %s=%s\n' "$name" "$value"
  fi
done <"$JOB_STATE.env"
