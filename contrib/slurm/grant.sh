#!/bin/bash
# Issues and revokes the grants of Slurm jobs and logins, on the one host that has an issuer's credentials. See docs/use/SLURM.md.
#
#     grant.sh NODE issue JOB_ID      prints a grant for a job that runs on NODE, or nothing if its user gets none; again to renew it
#     grant.sh NODE revoke JOB_ID     revokes the job's grants
#     grant.sh --login                prints a grant for the user who has called sudo
#
# As the forced command of a compute node's SSH key it gets only NODE, and the other words from that node. It trusts them no further: Slurm says
# whose job it is. For a login it takes only the caller's uid, which sudo sets. That needs the sudoers lines of
# docs/operate/SLURM-SETUP.md, which keep the caller's variables out.
set -euo pipefail
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
umask 077

fail() { printf 'kiseki: %s\n' "$*" >&2 && exit 1; }

node=${1:-} action=${2:-} job=${3:-}
if [ "$*" = --login ]; then
  action=login
  # This user may have no access to the caller's directory.
  cd /
else
  [ $# -ne 1 ] || read -r action job <<<"${SSH_ORIGINAL_COMMAND:-}"
  [[ $node =~ ^[A-Za-z0-9._-]+$ && $action =~ ^(issue|revoke)$ && $job =~ ^[0-9]+$ ]] ||
    fail "usage: grant.sh NODE issue|revoke JOB_ID, or grant.sh --login"
fi

# kiseki's limits for one grant.
NAMESPACES_MAX=64
LABEL_LENGTH_MAX=128

KISEKI=kiseki
# A site without an issuer has the tenant's own credentials, and a copy of a node's pki directory.
GRANT_CA=
[ ! -e /etc/kiseki/pki ] || GRANT_CA=/etc/kiseki/pki
GRANT_ACCOUNTS=
GRANT_ACCOUNTS_CHECKED=no
GRANT_ISSUERS=/etc/kiseki/issuers
GRANT_MARGIN=3600
GRANT_LIFETIME_MAX=2592000
GRANT_LOGIN_LIFETIME=86400
GRANT_STATE=/var/lib/kiseki-grants
CONF=${KISEKI_GRANTS_CONF:-/etc/kiseki/grants.conf}
# A byte order mark is ignored, and CRLF or CR ends a line.
settings=$(sed -e $'1s/^\xef\xbb\xbf//' -e 's/\r$//' "$CONF") || fail "$CONF: missing or unreadable; start from grants.conf"
set -a
eval "${settings//$'\r'/$'\n'}"
set +a
[ -n "${KISEKI_TENANT:=}$GRANT_ACCOUNTS" ] || fail "$CONF: KISEKI_TENANT is not set"
for name in GRANT_MARGIN GRANT_LIFETIME_MAX GRANT_LOGIN_LIFETIME; do
  [[ ${!name} =~ ^[0-9]+$ ]] || fail "$CONF: $name must be a number of seconds"
done
# The job's grants on this node, oldest first: a serial number and an expiry on each line. The file's time is the last expiry,
# which stands in for a line without one.
SERIALS=$GRANT_STATE/$job@$node
# The tenant of those grants, at a site that maps accounts. By the time of a revocation, Slurm may have forgotten the job's account.
ISSUED_TENANT=$SERIALS.tenant

unknown_job() {
  ! grep -qi '^PrivateData *=.*jobs' < <(scontrol show config) ||
    fail "Slurm shows no job $job to user $(id -un); with PrivateData=jobs, make that user an operator, or run grant.sh as SlurmUser"
  fail "Slurm knows no job $job"
}

# unexpired: prints the lines of SERIALS whose grants have not expired. The nodes would refuse to revoke the others.
unexpired() {
  [ ! -e "$SERIALS" ] || awk -v now="$EPOCHSECONDS" -v last="$(stat -c %Y "$SERIALS")" '{ end = NF > 1 ? $2 : last } end >= now { print $1, end }' "$SERIALS"
}

# A renewal must not undo an administrator's revocation. It is noted in a file, because the list omits expired grants.
require_unrevoked() {
  local serial grants
  if ! [ -e "$SERIALS.revoked" ]; then
    read -r serial _ < <(unexpired | tail -n 1) || return 0
    grants=$("$KISEKI" tenant grants "$KISEKI_TENANT" ${GRANT_CA:+--ca "$GRANT_CA"} --json)
    [[ $(grep -F "\"$serial\"" <<<"$grants") = *'"revoked":true'* ]] || return 0
  fi
  touch "$SERIALS.revoked"
  fail "the grant of job $job was revoked"
}

issued_tenant() { if [ -e "$ISSUED_TENANT" ]; then cat "$ISSUED_TENANT"; else printf '%s\n' "$KISEKI_TENANT"; fi; }

# use_tenant TENANT: selects the tenant and its issuer. The default tenant keeps the configured credentials.
use_tenant() {
  [ "$1" != "$KISEKI_TENANT" ] || return 0
  export KISEKI_TENANT=$1 KISEKI_CREDENTIALS=$GRANT_ISSUERS/$1.json
  unset KISEKI_CREDENTIALS_COMMAND
}

# By default, Slurm accepts any account from any user, who could then choose any tenant.
require_checked_accounts() {
  [[ ${GRANT_ACCOUNTS_CHECKED,,} =~ ^(yes|true|on|1)$ ]] || grep -qi '^AccountingStorageEnforce *=.*associations' < <(scontrol show config) ||
    fail "Slurm lets users name any account; set AccountingStorageEnforce=associations, or see GRANT_ACCOUNTS_CHECKED in docs/use/SLURM.md"
}

# choose_tenant ACCOUNT: selects the account's tenant, or else the default tenant, which can be empty.
choose_tenant() {
  local tenant=
  if [ -n "$GRANT_ACCOUNTS" ]; then
    # shellcheck source=contrib/slurm/accounts.sh
    . "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/accounts.sh"
    tenant=$(tenant_of_account "$GRANT_ACCOUNTS" "$1")
    [ -z "$tenant" ] || require_checked_accounts
  fi
  tenant=${tenant:-$KISEKI_TENANT}
  # A mount cannot change its tenant, and the job's earlier grants must stay revocable.
  [[ -z $(unexpired) || $tenant = "$(issued_tenant)" ]] || fail "the account of job $job no longer has the tenant $(issued_tenant); submit the job again"
  use_tenant "$tenant"
}

# choose_namespaces USER ACCOUNT: sets namespaces to the site's mapping, separated by commas. It omits the namespaces that do not exist, and those
# beyond a grant's limit, so that the user keeps the others.
choose_namespaces() {
  local mapped existing entry entries name chosen=() missing=() omitted=
  namespaces=
  mapped=$(namespaces_of_job "$1" "$2" "$KISEKI_TENANT" | paste -s -d ,) || fail "$CONF: namespaces_of_job failed for user $1"
  [ -n "$mapped" ] || return 0
  existing=$("$KISEKI" namespace list)
  IFS=$', \t' read -ra entries <<<"$mapped"
  for entry in "${entries[@]}"; do
    name=${entry%%[:@]*}
    if [[ $'\n'$existing$'\n' = *$'\n'"$name"$'\n'* ]]; then
      chosen+=("$entry")
    elif [[ -n $name && $name != "home-$1" ]]; then
      missing+=("$name")
    fi
  done
  ((${#missing[@]} == 0)) || omitted="no such namespace: ${missing[*]}"
  ((${#chosen[@]} <= NAMESPACES_MAX)) || omitted+="${omitted:+; }a grant has at most $NAMESPACES_MAX namespaces, so it omits ${chosen[*]:NAMESPACES_MAX}"
  [[ -z $omitted || ${#chosen[@]} -gt 0 ]] || fail "$omitted; ask the administrator"
  [ -z "$omitted" ] || printf 'kiseki: warning: %s; ask the administrator\n' "$omitted" >&2
  namespaces=$(IFS=, && printf %s "${chosen[*]:0:NAMESPACES_MAX}")
}

# new_grant USER PLACE SECONDS [OPTION...]: sets grant to a grant of $namespaces with the label USER@PLACE. The file $report gets its description.
new_grant() {
  local LC_ALL=C
  local name=${1//[^A-Za-z0-9._-]/_}
  report=$(mktemp)
  trap 'rm -f "$report"' EXIT
  grant=$("$KISEKI" tenant grant "$KISEKI_TENANT" ${GRANT_CA:+--ca "$GRANT_CA"} --namespace "$namespaces" --expires "$3s" \
    --label "${name:0:LABEL_LENGTH_MAX-${#2}-1}@$2" "${@:4}" --out - 2>"$report") && return
  cat "$report" >&2
  exit 1
}

login() {
  local user namespaces grant options=()
  [[ ${SUDO_UID:-} =~ ^[0-9]+$ ]] || fail "grant.sh --login must be run by sudo; see docs/operate/SLURM-SETUP.md"
  user=$(getent passwd "$SUDO_UID" | cut -d : -f 1) || fail "uid $SUDO_UID has no user on this host"
  [ -n "$KISEKI_TENANT" ] || fail "$CONF: KISEKI_TENANT is not set, and a login has no account"
  choose_namespaces "$user" ''
  [ -n "$namespaces" ] || fail "user $user has no namespace in tenant $KISEKI_TENANT; ask the administrator"
  # kiseki refuses this option without a writable namespace.
  [[ ! ,$namespaces, =~ ,[^,:@]+(:rw)?, ]] || options=(--snapshots)
  new_grant "$user" login "$GRANT_LOGIN_LIFETIME" "${options[@]}"
  printf '%s\n' "$grant"
}

issue() {
  local user account state end nodes namespaces seconds grant
  # The id of a job array also selects its other tasks.
  IFS='|' read -r _ user state end nodes account < <(SLURM_TIME_FORMAT=%s squeue --noheader --jobs="$job" --format='%A|%u|%T|%e|%N|%a' | grep "^$job|") ||
    unknown_job
  if ! [[ $state =~ ^(RUNNING|CONFIGURING|SUSPENDED|STOPPED)$ ]] || ! grep -qxF "$node" < <(scontrol show hostnames "$nodes"); then
    fail "job $job does not run on $node"
  fi
  choose_tenant "$account"
  [ -n "$KISEKI_TENANT" ] || return 0
  choose_namespaces "$user" "$account"
  [ -n "$namespaces" ] || return 0
  require_unrevoked

  seconds=$GRANT_LIFETIME_MAX
  if [[ $end =~ ^[0-9]+$ ]] && ((end - EPOCHSECONDS < seconds)); then seconds=$((end - EPOCHSECONDS)); fi
  # A job outlives its end time while it is suspended, and by OverTimeLimit.
  seconds=$(((seconds > 0 ? seconds : 0) + GRANT_MARGIN))
  mkdir -p "$GRANT_STATE"
  new_grant "$user" "$node:job-$job" "$seconds"
  { unexpired && sed -nE "s/^serial ([0-9a-f]+)\t.*/\1 $((EPOCHSECONDS + seconds))/p" "$report"; } >"$SERIALS.new"
  touch -d "@$(cut -d ' ' -f 2 "$SERIALS.new" | sort -n | tail -n 1)" "$SERIALS.new"
  if [[ -n $GRANT_ACCOUNTS || -e $ISSUED_TENANT ]]; then
    printf '%s\n' "$KISEKI_TENANT" >"$ISSUED_TENANT"
    touch -r "$SERIALS.new" "$ISSUED_TENANT"
  fi
  mv "$SERIALS.new" "$SERIALS"
  printf '%s\n' "$grant"
}

revoke() {
  local serials i
  use_tenant "$(issued_tenant)"
  mapfile -t serials < <(unexpired | cut -d ' ' -f 1)
  # The newest first, and each alone: an earlier one may expire meanwhile.
  for ((i = ${#serials[@]} - 1; i >= 0; i--)); do
    "$KISEKI" tenant revoke "$KISEKI_TENANT" ${GRANT_CA:+--ca "$GRANT_CA"} --serial "${serials[i]}" >/dev/null || ((i < ${#serials[@]} - 1))
  done
  rm -f "$SERIALS" "$SERIALS.revoked" "$ISSUED_TENANT"
  # Left by jobs whose Epilog never ran. Another Epilog may be deleting the same.
  find "$GRANT_STATE" -maxdepth 1 -type f -name '[0-9]*@*' -mtime +0 -exec rm -f {} + 2>/dev/null || true
}

case $action in
  login) login ;;
  issue) issue ;;
  revoke) revoke ;;
esac
