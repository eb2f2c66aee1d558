# shellcheck shell=bash
# Sourced by prolog.sh, renew-grant.sh and epilog.sh, which run as root. The settings are described in kiseki.conf.

# Slurm sets none for these scripts.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
umask 022

say() { printf 'kiseki: %s\n' "$*" >&2; }

KISEKI=kiseki
KISEKI_SLURM_ROOT=/var/cache/kiseki
# A failing Prolog or Epilog drains the node, so a bad settings file is only reported. A byte order mark is ignored, and CRLF or CR ends a line.
CONF=${KISEKI_SLURM_CONF:-/etc/kiseki/slurm.conf}
if ! { settings=$(sed -e $'1s/^\xef\xbb\xbf//' -e 's/\r$//' "$CONF") && settings=${settings//$'\r'/$'\n'} && bash -n <<<"$settings"; }; then
  say "$CONF: missing, unreadable or not valid bash; using the defaults"
else
  # Slurm's scripts run with few variables; one that is missing must not end them.
  set +u
  eval "$settings"
  set -u
fi

# choose SETTING OFF ON DEFAULT EXPECTED: reduces a setting to OFF, ON or DEFAULT. As in kiseki's own variables, case is ignored, and there are
# several words for yes and no.
choose() {
  local value=${!1:-$4}
  case ${value,,} in
    no | false | off | 0) value=$2 ;;
    true | on | 1) value=yes ;;
  esac
  # A yes does not choose between request and always.
  case ${value,,} in
    "$2" | "$3" | "$4") value=${value,,} ;;
    *) say "$CONF: $1=${!1}: expected $5; using $4" && value=$4 ;;
  esac
  printf -v "$1" %s "$value"
}
choose KISEKI_STAGE_REQUIRED no yes no 'yes or no'
choose KISEKI_STAGE_SHARED no yes no 'yes or no'
choose KISEKI_SLURM_MOUNT never always request 'request, always or never'

# canonical PATH: resolves the symbolic links of a path that need not exist. BusyBox has no readlink -m.
canonical() { readlink -f "$1" || printf '%s/%s\n' "$(canonical "$(dirname "$1")")" "$(basename "$1")"; }

# The kernel's mount table has no symbolic links.
KISEKI_SLURM_ROOT=$(canonical "$KISEKI_SLURM_ROOT")

if ! [[ ${SLURM_JOB_ID:-} =~ ^[0-9]+$ ]]; then
  say "SLURM_JOB_ID is not set: this script is for Slurm to run"
  exit 1
fi
# The job's cache_dir. Next to it: .log (staging daemon and mount), .mnt and .results (the Prolog's mountpoints), .run (their runtime
# directory), .tenant (the tenant of the job's account) and .shared (the job's cache_shared, with links to its kept pools).
# shellcheck disable=SC2034 # used by the scripts that source this
JOB_FOLDER=$KISEKI_SLURM_ROOT/job-$SLURM_JOB_ID
# For each job: .env, .warning, .failed and .grant, which task-prolog.sh reads; .lock, .renewal and .root-grant. The path is fixed, so that the TaskProlog needs no settings.
STATE=/run/kiseki-slurm
JOB_GRANT=$STATE/job-$SLURM_JOB_ID.grant
JOB_RENEWAL=$STATE/job-$SLURM_JOB_ID.renewal
# Root stages with its own copy of the grant, because the user could put other certificates and keys into JOB_GRANT.
# shellcheck disable=SC2034 # used by the scripts that source this
ROOT_GRANT=$STATE/job-$SLURM_JOB_ID.root-grant
# Root's kept pools, for KISEKI_STAGE_SHARED.
SHARED=$KISEKI_SLURM_ROOT/shared
# Root's links to the job's kept pools, which protect these from eviction. No user can change the links, and a reboot deletes them.
JOB_PINS=$STATE/pins-of-job-$SLURM_JOB_ID
# Without a storage node, the process of --protect-snapshot takes longer to exit, and is not waited for.
GUARD_EXIT_SECONDS=5
# The logs of ended jobs stay as long as those of kiseki run. Only their end is kept, because a job's user can append to its log.
KEPT_LOGS=/var/log/kiseki/slurm
KEPT_LOG_DAYS=7
KEPT_LOG_BYTES=1048576

# write_file OWNER MODE PATH: replaces a file with standard input. The install of uutils cannot do that from a pipe.
write_file() { rm -f "$3" && (umask 077 && set -C && cat >"$3") && chmod "$2" "$3" && chown "$1" "$3"; }

# has_ended JOB_ID [NODE]: true only if Slurm says so. Without SLURM_CONF, which slurmd always sets, there is no Slurm to ask.
# With NODE, it is also true for a requeued job that is pending, or runs on other nodes.
has_ended() {
  [ -n "${SLURM_CONF:-}" ] || return 0
  local state
  state=$(squeue --noheader --states=all --jobs="$1" ${2:+"--nodelist=$2"} --format=%T 2>&1 </dev/null) && [[ -n ${2:-} && -z $state ]] && return 0
  case $state in
    *'Invalid job id'* | BOOT_FAIL | CANCELLED | COMPLETED | DEADLINE | FAILED | NODE_FAIL | OUT_OF_MEMORY | PREEMPTED | TIMEOUT) return 0 ;;
    *) return 1 ;;
  esac
}

# stop_renewal: ends the job's renew-grant.sh, and waits for a grant that it is fetching, so that a revocation includes that one.
stop_renewal() {
  [ -p "$JOB_RENEWAL" ] || return 0
  { rm "$JOB_RENEWAL" && echo >&8 && flock --wait "${KISEKI_SLURM_GRANT_TIMEOUT:-60}" 8; } 8<>"$JOB_RENEWAL"
}

# drop_pins: deletes the job's pins, and waits for the end of the process that has protected its snapshot. That process locks their directory.
drop_pins() {
  [ -d "$JOB_PINS" ] || return 0
  # shellcheck disable=SC2094 # the descriptor outlasts the directory on purpose
  { rm -rf "$JOB_PINS" && flock --wait "$GUARD_EXIT_SECONDS" 7; } 7<"$JOB_PINS"
  return 0
}

# ask_issuer issue|revoke: runs the site's command that reaches grant.sh.
ask_issuer() {
  timeout "${KISEKI_SLURM_GRANT_TIMEOUT:-60}" bash -c "${KISEKI_SLURM_GRANT_COMMAND:-false} $1 $SLURM_JOB_ID" 8>&- 9>&- </dev/null
}

# run_as USER CACHE_DIR COMMAND...: runs a command as this user, with the settings above. USER is a name or a uid.
run_as() {
  local user=$1 cache=$2 home name
  shift 2
  home=$(getent passwd "$user" | cut -d: -f6)
  local settings=("HOME=${home:-/}" "PATH=$PATH" "KISEKI_CACHE_DIR=$cache")
  for name in $(compgen -v KISEKI_); do
    case $name in
      KISEKI_CACHE_DIR | KISEKI_CACHE_POOL_ID | KISEKI_SLURM_* | KISEKI_STAGE_* | KISEKI_DATASETS) ;;
      *) settings+=("$name=${!name}") ;;
    esac
  done
  [[ $cache != "$JOB_FOLDER" || ! -e $JOB_GRANT ]] || settings+=("KISEKI_CREDENTIALS=$JOB_GRANT")
  # Not the default in /tmp, which job_container/tmpfs hides from the job's kiseki commands.
  [ ! -d "$cache.run" ] || settings+=("XDG_RUNTIME_DIR=$cache.run")
  local become=()
  [ "$(id -u "$user")" -eq "$(id -u)" ] || become=(setpriv "--reuid=$user" "--regid=$(id -g "$user")" --init-groups)
  # Descriptor 9 is the Prolog's lock, which a daemon must not keep.
  (cd / && exec "${become[@]}" env -i "${settings[@]}" "$@") 9>&- </dev/null
}

# kiseki_as USER CACHE_DIR ARGUMENT...: runs kiseki with run_as.
kiseki_as() { run_as "$1" "$2" "$KISEKI" "${@:3}"; }

# kiseki_shared ARGUMENT...: runs kiseki as root on the kept pools. It prints only the errors, and hides the pools' secret ids in them.
kiseki_shared() { kiseki_as root "$SHARED" "$@" --cache-shared "$SHARED" 2>&1 >/dev/null | sed -E 's/[0-9a-f]{32}/POOL/g'; }

# is_mounted PATH: asks the kernel's table, not the mount, which root may not enter.
is_mounted() { findmnt --nocanonicalize --types fuse.kiseki --mountpoint "$1" >/dev/null; }

# has_mounts PATH...: whether any filesystem is mounted at or below one of the paths.
has_mounts() {
  local target path
  while read -r _ target _; do
    printf -v target %b "${target//\\/\\0}"
    for path; do [[ $target/ != "$path"/* ]] || return 0; done
  done <<<"$(</proc/self/mounts)"
  return 1
}

# is_in_use DIRECTORY: whether a live process has a pool in a job's directory. Overwrites and deletes the pools of dead ones. Also true if that fails.
is_in_use() {
  local report
  # The user owns the directory, and kiseki refuses one that others can write.
  chmod 700 "$1" || return 0
  report=$(kiseki_as "$(stat -c %U "$1")" "$1" scrub --cache-dir "$1" --json) || return 0
  [[ $report != *'"live":0,'* ]]
}

# keep_log DIRECTORY: saves the log of a job's directory, and deletes old ones. Slurm does not tell an Epilog whether its job has failed.
keep_log() (
  [ -s "$1.log" ] || return 0
  umask 077
  mkdir -p "$KEPT_LOGS" || return
  find "$KEPT_LOGS/" -maxdepth 1 -name 'job-*.log' -mtime "+$((KEPT_LOG_DAYS - 1))" -exec rm -f {} + 2>/dev/null
  tail -c "$KEPT_LOG_BYTES" "$1.log" >>"$KEPT_LOGS/${1##*/}.log"
)

# clear_folder DIRECTORY: scrubs and deletes a job's directory. False: it is in use, or cannot be deleted.
clear_folder() {
  local mountpoint
  ! is_in_use "$1" || return 1
  for mountpoint in "$1.mnt" "$1.results"; do
    is_mounted "$mountpoint" || continue
    # Without a live pool it is a dead mount, or one in bypass mode, which flushes as it ends.
    umount --internal-only --no-canonicalize --lazy "$mountpoint" || return 1
  done
  # rm must not enter a mount. BusyBox lacks --one-file-system, and some releases of uutils ignore it.
  ! has_mounts "$1" "$1.mnt" "$1.results" "$1.run" "$1.shared" || return 1
  keep_log "$1" || say "$1.log could not be saved in $KEPT_LOGS"
  # With whatever else the job has put there.
  rm -rf -- "$1" "$1.mnt" "$1.results" "$1.run" "$1.log" "$1.env" "$1.tenant" "$1.shared"
}
