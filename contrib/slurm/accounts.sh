# shellcheck shell=bash
# Reads the file that maps Slurm's accounts to tenants. Sourced by prolog.sh and grant.sh. See docs/use/SLURM.md.

# tenant_of_account FILE ACCOUNT: prints the account's tenant, or nothing if the account is not listed.
# Any invalid line is an error, because skipping it would send that account's data to the default tenant.
tenant_of_account() {
  local LC_ALL=C file=$1 wanted=$2 text account tenant rest found='' number=0 problem=''
  if ! [ -f "$file" ] || ! text=$(cat -- "$file"); then
    printf 'kiseki: %s: the file of accounts is missing or unreadable\n' "$file" >&2
    return 1
  fi
  text=${text#$'\xef\xbb\xbf'}
  text=${text//$'\r\n'/$'\n'}
  while IFS=$' \t' read -r account tenant rest; do
    number=$((number + 1))
    [[ -n $account && $account != '#'* ]] || continue
    if [[ $account = $'\xff\xfe'* || $account = $'\xfe\xff'* ]]; then
      problem='the file is UTF-16; save it as UTF-8'
    elif ! [[ $tenant =~ ^[a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?$ && ${rest:-#} = '#'* ]]; then
      problem="expected an account and a tenant's name"
    # Slurm ignores the case of an account.
    elif [ "${account,,}" = "${wanted,,}" ]; then
      [ "${found:=$tenant}" = "$tenant" ] || problem="account $account already has the tenant $found; delete one of its lines"
    fi
    if [ -n "$problem" ]; then
      printf 'kiseki: %s, line %s: %s\n' "$file" "$number" "$problem" >&2
      return 1
    fi
  done <<<"${text//$'\r'/$'\n'}"
  printf '%s' "$found"
}
