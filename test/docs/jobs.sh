# shellcheck shell=bash
# The jobs of docs/operate/TROUBLESHOOTING.md, in the shell of machine.sh.

job_pids=()

# in_background COMMAND...: until stop_jobs.
in_background() {
  "$@" &>/dev/null &
  job_pids+=($!)
}

stop_jobs() {
  kill "${job_pids[@]}" || return
  wait "${job_pids[@]}"
  job_pids=()
}

# mount_job USER NUMBER: on /mnt/USER.
mount_job() {
  kiseki tenant grant acme --data-dir /srv/kiseki --namespace default --expires 1h --label "$1:job-$2" --out "$1.json" &&
    mkdir "/mnt/$1" && kiseki mount "/mnt/$1" --credentials "$1.json"
}

# log_with_syncs FILE
log_with_syncs() { in_background dd if=/dev/zero of="$1" bs=100 oflag=sync; }

start_slow_job() {
  in_background tail -f /mnt/data/train/labels.csv
  log_with_syncs /mnt/data/loss.log
  repeat test -s /mnt/data/loss.log
}

# Bob holds another lock, and must not be blamed.
start_blocked_job() {
  stop_jobs && mount_job alice 17 && mount_job bob 18 || return
  in_background flock --no-fork /mnt/bob/other.lock sleep infinity
  in_background flock --no-fork /mnt/alice/weights.lock sh -c ': >/run/held; exec sleep infinity'
  repeat test -e /run/held || return
  in_background flock /mnt/data/weights.lock true
  repeat eval 'kiseki status /mnt/data | grep "a lock of"'
}

start_heavy_job() {
  stop_jobs || return
  log_with_syncs /mnt/bob/debug.log
  repeat test -s /mnt/bob/debug.log
}
