#!/bin/bash
# Replaces a job's grant before it expires, as it would if the job is extended or suspended. Mounts notice the new file.
# prolog.sh starts this as root. Descriptor 8 is a locked FIFO, into which epilog.sh writes a line to end it.
set -uo pipefail
HERE=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# shellcheck source=contrib/slurm/common.sh
. "$HERE/common.sh"

# Half the default GRANT_MARGIN, so that a job that ends on time needs no second grant.
AHEAD_MAX_SECONDS=1800
# Between attempts, and between looks at the clock.
PAUSE_MIN_SECONDS=2
PAUSE_MAX_SECONDS=60

# Slurm does not read this script's output.
say() { logger --tag kiseki-slurm -- "$*"; }

# seconds_of TIME: converts openssl's "Jan  2 03:04:05 2027 GMT" to seconds since the epoch. Not every variant of date reads that form.
seconds_of() {
  local name day hour minute second year months=MarAprMayJunJulAugSepOctNovDecJanFeb
  IFS=' :' read -r name day hour minute second year _ <<<"$1"
  # In a year that starts in March, the leap day comes last, and every five months have 153 days.
  local earlier=${months%"$name"*} days_before_epoch=719469
  [[ $name != Jan && $name != Feb ]] || year=$((year - 1))
  local month=$((${#earlier} / 3))
  local days=$((year * 365 + year / 4 - year / 100 + year / 400 + (month * 153 + 2) / 5 + 10#$day - days_before_epoch))
  echo $((((days * 24 + 10#$hour) * 60 + 10#$minute) * 60 + 10#$second))
}

# expiry_of: prints the expiry of the grant on standard input, in seconds since the epoch.
expiry_of() {
  local end
  end=$(sed -nE 's/.*"cert": *"([^"]*)".*/\1/p' | sed 's/\\n/\n/g' | openssl x509 -noout -enddate) && seconds_of "${end#*=}"
}

# plan: sets the time of the next renewal.
plan() {
  expiry=$(expiry_of <"$JOB_GRANT") || { say "the grant of job $SLURM_JOB_ID will not be renewed: openssl cannot read its expiry"; exit 1; }
  local ahead=$(((expiry - EPOCHSECONDS) / 2))
  due=$((expiry - (ahead < AHEAD_MAX_SECONDS ? ahead : AHEAD_MAX_SECONDS)))
}

# pause SECONDS: exits when the Epilog says so.
pause() {
  local seconds=$(($1 < PAUSE_MIN_SECONDS ? PAUSE_MIN_SECONDS : $1 > PAUSE_MAX_SECONDS ? PAUSE_MAX_SECONDS : $1))
  if read -r -t "$seconds" -u 8 || ! [[ -p $JOB_RENEWAL && -e $JOB_GRANT ]]; then exit 0; fi
}

renew() {
  local grant
  grant=$(ask_issuer issue 2>"$JOB_RENEWAL.errors") && expiry_of <<<"$grant" >/dev/null || return 1
  # By rename, so that no mount reads half a file.
  write_file "$(stat -c %u:%g "$JOB_GRANT")" 400 "$JOB_GRANT.new" <<<"$grant" && mv -f "$JOB_GRANT.new" "$JOB_GRANT" || return
  [ -e "$ROOT_GRANT" ] || return 0
  write_file "$EUID" 400 "$ROOT_GRANT.new" <<<"$grant" && mv -f "$ROOT_GRANT.new" "$ROOT_GRANT"
}

umask 077
plan
while pause $((due - EPOCHSECONDS)); do
  ((EPOCHSECONDS >= due)) || continue
  if renew; then
    plan
  elif has_ended "$SLURM_JOB_ID"; then
    exit 0
  else
    say "the grant of job $SLURM_JOB_ID was not renewed, and its expiry is $(printf '%(%FT%T%z)T' "$expiry"): $(tail -n 1 "$JOB_RENEWAL.errors")"
    # Attempts are most frequent around the expiry, and go on after it: a mount keeps its data for a late grant.
    left=$((expiry - EPOCHSECONDS))
    pause $((${left#-} / 4))
  fi
done
