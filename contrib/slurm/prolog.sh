#!/bin/bash
# Slurm's Prolog: gets a job's grant, stages the datasets that it asks for, and mounts for it outside its cgroup. See docs/use/SLURM.md.
#
#     sbatch --comment 'kiseki:/datasets/imagenet,/models/base' job.sh
#     sbatch --comment 'kiseki:/datasets/imagenet kiseki-snapshot:v1' job.sh
#     sbatch --comment kiseki-mount job.sh
#     sbatch --comment 'kiseki:/datasets/imagenet kiseki-snapshot:v1 kiseki-mount kiseki-results' job.sh
#
# A failing Prolog drains the node. So nothing that a user controls makes it fail: the job is told by task-prolog.sh instead.
set -uo pipefail
HERE=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# shellcheck source=contrib/slurm/common.sh
. "$HERE/common.sh"

# kiseki's exit status when no storage node can be reached.
UNREACHABLE=3
JOB_STATE=$STATE/job-$SLURM_JOB_ID
JOB_LOG=$JOB_FOLDER.log
# A manifest reserves this much at a time. If that fails, kiseki's error names no size.
MANIFEST_STEP_BYTES=$((8 * 1024 * 1024))
# The directories of a new pool take up to this much, which kiseki's error does not count.
POOL_LAYOUT_BYTES=$((2 * 1024 * 1024))
# The default of max_readahead, which is the size of the largest FUSE request.
READ_AHEAD_KIB=1024
# Reading a configuration file takes longer only if the user has replaced it, as with a pipe.
CONFIG_READ_SECONDS=5

# is_starting JOB_ID: whether that job's Prolog is running.
is_starting() { [ -e "$STATE/job-$1.lock" ] && ! flock --nonblock --shared 8 8<"$STATE/job-$1.lock"; }

# Directories whose Epilog never ran, as after a crash of the node. An idle one can also belong to a job that is starting, or is between two mounts.
for folder in "$KISEKI_SLURM_ROOT"/job-*; do
  id=${folder##*/job-}
  [[ $id =~ ^[0-9]+$ && -d $folder ]] || continue
  is_starting "$id" && continue
  is_in_use "$folder" && continue
  if [ "$id" = "$SLURM_JOB_ID" ] || has_ended "$id"; then
    clear_folder "$folder" && rm -f "$STATE/job-$id".*
  fi
done 2>/dev/null
# A job whose Epilog never ran loses its pins, even if a process that it has left keeps its directory in use.
for pins in "$STATE"/pins-of-job-*; do
  id=${pins##*-}
  if [ -d "$pins" ] && has_ended "$id" "${SLURMD_NODENAME:-}" && ! is_starting "$id"; then rm -rf "$pins"; fi
done 2>/dev/null
stop_renewal
rm -rf "$JOB_STATE".* "$JOB_PINS"

datasets=${KISEKI_DATASETS:-}
mounts=no
results=no
results_namespace=
namespace=
tenant=
[ "${KISEKI_SLURM_MOUNT:-request}" != always ] || mounts=yes
# The user writes the comment: it is split into words, and nothing in it is expanded.
IFS=$' \t\r\n' read -r -d '' -a words < <(printf '%s\0' "${SLURM_JOB_COMMENT:-}")
# A mistyped snapshot, namespace or mount would let the job read or write other data, so it fails the job. Any other word may be a note.
# These patterns allow letters that are missing, doubled or swapped, but no other word, such as kiseki-snakemake.
LIKE_KISEKI='(^|[^/[:alnum:]])(kis[a-z]*|k[kisecy]{4,6})[^/[:alnum:]]*'
LIKE_CHOICE='((sn|snap[a-z]*|s[napshot]{5,9}|ns|names[a-z]*|n[namespc]{4,10})($|[:=])|(snapshot|namespace)[^[:alnum:]])'
LIKE_MOUNT='(mnt|m[mount]{3,5}s?|res[ults]{3,5}|r[esult]{6})($|[:=])'
# A setting where a path belongs, as in kiseki:/train,snapshot:v1 or kiseki://datasets@v1.
NOT_A_PATH='[,;]([^/,;]*[:=]|kiseki-|//[^/]*@)'
mistyped=
unknown=
for word in "${words[@]}"; do
  case $word in
    kiseki*[,\;]kiseki-*[:=]*) mistyped=$word ;;
    kiseki:*)
      datasets=${word#kiseki:}
      [[ ! ,$datasets =~ $NOT_A_PATH ]] || mistyped=$word
      ;;
    kiseki-snapshot:?*) KISEKI_SNAPSHOT=${word#kiseki-snapshot:} ;;
    kiseki-namespace:?*) namespace=${word#kiseki-namespace:} && export KISEKI_NAMESPACE=$namespace ;;
    kiseki-mount) mounts=yes ;;
    kiseki-results) mounts=yes results=yes ;;
    kiseki-results:*) mounts=yes results=yes results_namespace=${word#kiseki-results:} ;;
    *)
      if [[ ${word,,} =~ $LIKE_KISEKI($LIKE_CHOICE|$LIKE_MOUNT) || ${word,,} =~ ^kiseki[-_][a-z]+[:=] ]]; then
        mistyped=$word
      elif [[ ${word,,} =~ ^-*(snapshot|namespace)[:=] && ${SLURM_JOB_COMMENT,,} = *kiseki* ]]; then
        mistyped=$word
      elif [[ ${word,,} =~ ^[^/[:alnum:]]*kiseki[-_:=/] ]]; then
        unknown=$word
      fi
      ;;
  esac
done
[ -n "$datasets${KISEKI_SNAPSHOT:-}$namespace$mistyped$unknown" ] || [ $mounts = yes ] || [ -n "${KISEKI_SLURM_GRANT_COMMAND:-}${KISEKI_SLURM_ACCOUNTS:-}" ] || exit 0

mkdir -p "$STATE" "$KISEKI_SLURM_ROOT" && chmod 755 "$STATE" "$KISEKI_SLURM_ROOT" || exit 1
write_file "$EUID" 600 "$JOB_STATE.lock" </dev/null && exec 9<"$JOB_STATE.lock" && flock 9 || exit 1
ERRORS=$(mktemp "$JOB_STATE.errors.XXXXXX") || exit 1
trap 'rm -f "$JOB_STATE.lock" "$ERRORS"' EXIT

as_user() { kiseki_as "$SLURM_JOB_USER" "$JOB_FOLDER" "$@" 2>>"$ERRORS"; }
job_owner() { printf '%s:%s\n' "$SLURM_JOB_USER" "$(id -g "$SLURM_JOB_USER")"; }
write_for_user() { write_file "$(job_owner)" "$@" 2>>"$ERRORS"; }
# In some releases of uutils, install -d ignores the owner.
mkdir_for_user() { mkdir -p "$@" && chmod 700 "$@" && chown "$(job_owner)" "$@"; } 2>>"$ERRORS"

create_folder() {
  mkdir_for_user "$JOB_FOLDER" && write_for_user 600 "$JOB_LOG" </dev/null || return
  [ -z "$tenant" ] || write_file "$EUID" 600 "$JOB_FOLDER.tenant" <<<"$tenant" 2>>"$ERRORS"
}

# tell_job SUFFIX: writes standard input to a file for task-prolog.sh. Only the job's user can read it.
tell_job() { write_for_user 400 "$JOB_STATE.$1"; }

# export_to_job NAME=VALUE...: the job's variables. They always include its snapshot, so that its mount never shows live data instead.
export_to_job() {
  printf '%s\n' "$@" ${KISEKI_SNAPSHOT:+"KISEKI_SNAPSHOT=$KISEKI_SNAPSHOT"} ${namespace:+"KISEKI_NAMESPACE=$namespace"} \
    ${tenant:+"KISEKI_TENANT=$tenant" "KISEKI_SLURM_TENANT=$tenant"} | tell_job env
}

# explain_word WORD: prints what a comment can have instead of this word.
explain_word() {
  local word=${1:0:200}
  printf "kiseki: %s in the job's comment: expected kiseki:PATH, kiseki-snapshot:NAME, kiseki-namespace:NAME, kiseki-mount or kiseki-results[:NAME], separated by spaces\n" \
    "${word//[^[:graph:]]/?}"
}

# report SUFFIX MESSAGE: any unknown word, the last error and MESSAGE, for slurmd's log and for the job's output.
report() {
  local text
  text=$([ -z "$unknown" ] || explain_word "$unknown"; tail -n 1 "$ERRORS" | cut -b 1-1000 && printf 'kiseki: %s\n' "$2")
  printf '%s\n' "$text" >&2
  printf '%s\n' "$text" | tell_job "$1"
}

discard() {
  pool=
  links=
  drop_pins
  [ -d "$JOB_FOLDER" ] || return 0
  ! is_mounted "$JOB_FOLDER.mnt" || as_user umount --disconnect "$JOB_FOLDER.mnt" >/dev/null
  as_user stage --release-all >/dev/null
  # A staging daemon needs a moment to exit. What is left after that is the Epilog's.
  for _ in $(seq 50); do
    clear_folder "$JOB_FOLDER" 2>/dev/null && break
    sleep 0.1
  done
}

# refuse STATUS MESSAGE: the job must not run. An outage is the site's fault, and Slurm requeues and holds the job. Anything else fails this job alone.
refuse() {
  report failed "$2"
  discard
  [ "$1" -eq $UNREACHABLE ] && [ "${KISEKI_STAGE_REQUIRED:-no}" = yes ] && exit 1
  exit 0
}

# With PrologFlags=RunInJob this script runs in the job's extern step. Slurm freezes that with the job, and kills it before the Epilog.
leave_job_cgroups() {
  local controllers path root
  while IFS=: read -r _ controllers path; do
    [[ $path/ = */step_extern/* ]] || continue
    if [ -n "$controllers" ]; then
      root=$(findmnt --noheadings --first-only --output TARGET --types cgroup --options "$controllers")
    else
      root=$(findmnt --noheadings --first-only --output TARGET --types cgroup2)
    fi
    # In a container, the root of cgroup v2 may take no processes.
    [ -n "$root" ] && { echo $$ >"$root/cgroup.procs" || { mkdir -p "$root/kiseki" && echo $$ >"$root/kiseki/cgroup.procs"; }; } || return 1
  done <<<"$(</proc/$$/cgroup)"
}

# In a session of its own, because Slurm kills the Prolog's process group.
start_renewal() {
  mkfifo -m 600 "$JOB_RENEWAL" || return
  { flock 8 && setsid --fork bash "$HERE/renew-grant.sh"; } 8<>"$JOB_RENEWAL" 9>&- </dev/null &>/dev/null
}

# start_without WHAT: ends the Prolog. The job starts with a warning, unless it needs a mount or staged data.
start_without() {
  if [ $mounts = yes ] || [[ -n $datasets && ${KISEKI_STAGE_REQUIRED:-no} = yes ]]; then
    refuse 1 "job $SLURM_JOB_ID cannot start without its $1"
  fi
  report warning "job $SLURM_JOB_ID starts without a $1"
  exit 0
}

# slurmd sets SLURM_JOB_ACCOUNT from the job's record. No variable of the job reaches the Prolog.
choose_tenant() {
  # shellcheck source=contrib/slurm/accounts.sh
  . "$HERE/accounts.sh"
  tenant=$(tenant_of_account "$KISEKI_SLURM_ACCOUNTS" "${SLURM_JOB_ACCOUNT:-}" 2>>"$ERRORS") || return
  [[ -n $tenant && $tenant != "${KISEKI_TENANT:-}" ]] || return 0
  KISEKI_TENANT=$tenant
  # These settings belong to the default tenant.
  unset KISEKI_CREDENTIALS KISEKI_CREDENTIALS_COMMAND KISEKI_PASSPHRASE_FILE KISEKI_PASSPHRASE_COMMAND
}

get_grant() {
  local grant
  echo "kiseki: the issuer of grants did not respond" >>"$ERRORS"
  grant=$(ask_issuer issue 2>>"$ERRORS") || return
  [ -n "$grant" ] || return 0
  [[ $(tail -n 1 "$ERRORS") != 'kiseki: warning: '* ]] || report warning "job $SLURM_JOB_ID starts with its other namespaces"
  printf '%s\n' "$grant" | tell_job grant || return
  if [[ ${KISEKI_STAGE_SHARED:-no} = yes && -n $datasets && -n ${KISEKI_SNAPSHOT:-} ]]; then
    write_file "$EUID" 400 "$ROOT_GRANT" <<<"$grant" 2>>"$ERRORS" || return
  fi
  start_renewal || say "the grant of job $SLURM_JOB_ID will not be renewed"
}

# keep SECONDS ARGUMENT...: root stages into kept pools, so that no user can change what another reads.
keep() {
  local output status
  # A log file that the site has configured could reveal the pools' ids.
  output=$(kiseki_shared stage --keep --link-into "$JOB_PINS" --credentials "$ROOT_GRANT" --log-file - --timeout "$1" "${@:2}")
  status=$?
  [ -z "$output" ] || printf '%s\n' "$output" >>"$JOB_LOG"
  # The last line of ERRORS must stay the cause of the last failure.
  ((status == 0)) || [ -z "$output" ] || printf '%s\n' "$output" >&2
  return $status
} 2>>"$ERRORS"

links=
unkept=()
# stage_shared END PATH...: keeps as many datasets as it can until SECONDS reaches END, and lists the others in unkept.
stage_shared() {
  local end=$1 status path copy=$JOB_FOLDER.shared
  shift
  unkept=("$@")
  mkdir -m 700 "$JOB_PINS" 2>>"$ERRORS" || return 1
  keep $((end - SECONDS)) --protect-snapshot "${@/#/--dataset=}"
  status=$?
  if ((status == 0)); then
    unkept=()
  elif (($# > 1 && status != UNREACHABLE)); then
    # The command stops at the first dataset that fails, which must not cost the job its other pools.
    unkept=()
    for path; do
      ((SECONDS < end)) && keep $((end - SECONDS)) "--dataset=$path" || unkept+=("$path")
    done
    ((${#unkept[@]} > 0)) || status=0
  fi
  compgen -G "$JOB_PINS/*" >/dev/null || { drop_pins && return $status; }
  # The user gets a copy of the links, so that root never looks into a directory of the user's. An earlier run of the job may have left one.
  if { ! has_mounts "$copy" && rm -rf "$copy" && (umask 077 && cp -RP "$JOB_PINS" "$copy") && chmod 500 "$copy" && chown "$(job_owner)" "$copy"; } 2>>"$ERRORS"; then
    links=$copy
    return $status
  fi
  unkept=("$@")
  drop_pins
  return 1
}

# kept_pools: prints the paths of the finished and unfinished kept pools.
kept_pools() { printf '%s\n' "$SHARED"/*/ "$SHARED"/build/*/*/; }

# make_space: deletes unused kept pools, which the user's daemon cannot do. False: the last staging has not failed for lack of disk space.
make_space() {
  local full='CacheCapacityExceeded: not enough free space( for ([0-9]+) more bytes)? in the cache, which has ([0-9]+) of ([0-9]+) bytes in use;[^:]*$'
  [[ -d $SHARED && $(tail -n 1 "$ERRORS") =~ $full ]] || return 1
  local needed=$((10#${BASH_REMATCH[3]} + 10#${BASH_REMATCH[2]:-$MANIFEST_STEP_BYTES})) held_kib
  # Free space does not help a pool that would exceed cache_l2_max.
  ((needed <= 10#${BASH_REMATCH[4]})) || return 1
  # The job's earlier datasets are still on the disk, but the manifest of the failed one is not.
  read -r held_kib _ < <(du -skx "$JOB_FOLDER" 2>/dev/null)
  needed=$((needed - ${held_kib:-0} * 1024))
  kiseki_shared scrub --make-space $(((needed > 0 ? needed : 0) + POOL_LAYOUT_BYTES)) >&2
}

pool=
# stage_privately SECONDS PATH: stages into the job's own pool.
stage_privately() {
  if [ -z "$pool" ]; then
    pool=$(as_user stage "--dataset=$2" --timeout "$1" --daemon --log-file "$JOB_LOG")
  else
    as_user stage "--dataset=$2" --timeout "$1" --pool "$pool" >/dev/null
  fi
}

stage() {
  local limit=${KISEKI_STAGE_TIMEOUT:-1800} paths path left status kept
  if ! [[ $limit =~ ^[1-9][0-9]*$ ]]; then
    echo "kiseki: $CONF: KISEKI_STAGE_TIMEOUT=$limit: expected a number of seconds" >>"$ERRORS"
    return 1
  fi
  local end=$((SECONDS + limit))
  create_folder || return 1
  IFS=, read -ra paths <<<"$datasets"
  if [ -e "$ROOT_GRANT" ]; then
    stage_shared "$end" "${paths[@]}"
    status=$?
    ((status != 0 && status != UNREACHABLE && SECONDS < end)) || return $status
    paths=("${unkept[@]}")
    say "job $SLURM_JOB_ID stages privately: $(tail -n 1 "$ERRORS" | sed 's/^kiseki: //' | cut -b 1-1000)"
  fi
  for path in "${paths[@]}"; do
    while :; do
      left=$((end - SECONDS))
      if [ "$left" -le 0 ]; then
        echo "kiseki: not staged within $limit s" >>"$ERRORS"
        return 1
      fi
      kept=$(kept_pools)
      stage_privately "$left" "$path" && break
      status=$?
      # Another attempt can succeed only if this Prolog or a concurrent one has deleted a pool.
      make_space && [ "$(kept_pools)" != "$kept" ] || return $status
    done
  done
}

# has_max_readahead: whether the site or the user has set that option. Root does not open the user's configuration file.
has_max_readahead() {
  [[ -n ${KISEKI_MAX_READAHEAD:-} || ${KISEKI_SLURM_MOUNT_OPTIONS:-} = *max_readahead=* ]] ||
    run_as "$SLURM_JOB_USER" "$JOB_FOLDER" timeout $CONFIG_READ_SECONDS \
      sh -c 'exec grep -qs "^[^#]*max[-_]readahead" /etc/kiseki/config.toml ~/.config/kiseki/config.toml'
}

# raise_read_ahead MOUNTPOINT: gives a user's mount the default read-ahead of root's. Only root can exceed 128 KiB.
raise_read_ahead() {
  local device
  ! has_max_readahead || return 0
  # The number comes from the kernel's table, so root never enters the user's mount.
  device=$(findmnt --nocanonicalize --types fuse.kiseki --mountpoint "$1" --first-only --noheadings --raw --output MAJ:MIN) &&
    { echo $READ_AHEAD_KIB >"/sys/class/bdi/$device/read_ahead_kb"; } 2>/dev/null && return
  say "$1 keeps the kernel's default read-ahead: it is no longer mounted, or /sys is read-only"
}

mount_for_job() {
  if [ "${KISEKI_SLURM_MOUNT:-request}" = never ]; then
    echo "kiseki: this site has turned kiseki-mount off; use kiseki run in the job" >>"$ERRORS"
    return 1
  fi
  if [ $is_outside_job = no ]; then
    echo "kiseki: the Prolog cannot leave the job's cgroup, where Slurm would kill the mount before its last flush; use kiseki run in the job" >>"$ERRORS"
    return 1
  fi
  [ -d "$JOB_FOLDER" ] || create_folder || return 1
  mkdir_for_user "$JOB_FOLDER.mnt" "$JOB_FOLDER.run" || return 1
  as_user mount "$JOB_FOLDER.mnt" --log-file "$JOB_LOG" ${pool:+"--cache-pool-id=$pool"} ${links:+"--cache-shared=$links"} \
    ${KISEKI_SLURM_MOUNT_OPTIONS:+-o "$KISEKI_SLURM_MOUNT_OPTIONS"} || return
  raise_read_ahead "$JOB_FOLDER.mnt"
}

mount_results() {
  mkdir_for_user "$JOB_FOLDER.results" || return 1
  as_user mount-results "$JOB_FOLDER.results" --log-file "$JOB_LOG" ${results_namespace:+"--results-namespace=$results_namespace"} \
    ${KISEKI_SLURM_MOUNT_OPTIONS:+-o "$KISEKI_SLURM_MOUNT_OPTIONS"} || return
  raise_read_ahead "$JOB_FOLDER.results"
}

if [ -n "$mistyped" ]; then
  explain_word "$mistyped" >>"$ERRORS"
  refuse 1 "job $SLURM_JOB_ID cannot start with that comment"
fi
[ -z "$unknown" ] || report warning "job $SLURM_JOB_ID ignores that word"
is_outside_job=yes
leave_job_cgroups || is_outside_job=no
[ -z "${KISEKI_SNAPSHOT:-}$namespace" ] || export_to_job
[ -z "${KISEKI_SLURM_ACCOUNTS:-}" ] || choose_tenant || start_without tenant
[ -z "$tenant" ] || export_to_job
[ -z "${KISEKI_SLURM_GRANT_COMMAND:-}" ] || get_grant || start_without grant
if [ -n "$datasets" ]; then
  stage
  status=$?
  if [ $status -ne 0 ]; then
    [ "${KISEKI_STAGE_REQUIRED:-no}" != yes ] || refuse $status "job $SLURM_JOB_ID cannot start without staged data"
    report warning "job $SLURM_JOB_ID starts without ${links:+some of its }staged data"
    [ -n "$links" ] || discard
  fi
fi
# The switch describes this disk, so the job gets it only together with the directory.
cache=("KISEKI_CACHE_DIR=$JOB_FOLDER" ${KISEKI_CACHE_ENCRYPTION:+"KISEKI_CACHE_ENCRYPTION=$KISEKI_CACHE_ENCRYPTION"} ${links:+"KISEKI_CACHE_SHARED=$links"})
if [ $mounts = yes ]; then
  mount_for_job || refuse $? "job $SLURM_JOB_ID cannot start without its mount"
  mountpoints=("KISEKI_MOUNTPOINT=$JOB_FOLDER.mnt")
  if [ $results = yes ]; then
    mount_results || refuse $? "job $SLURM_JOB_ID cannot start without its mount for results"
    mountpoints+=("KISEKI_RESULTS=$JOB_FOLDER.results")
  fi
  export_to_job "${cache[@]}" "${mountpoints[@]}"
elif [ -n "$pool$links" ]; then
  export_to_job "${cache[@]}" ${pool:+"KISEKI_CACHE_POOL_ID=$pool"}
fi
exit 0
