# shellcheck shell=bash
# Sourced by each script of hosts.long.test.ts, in the guest. Installs kiseki, and starts node1 with the tenant acme.
set -euo pipefail
export PATH=/opt/bin:$PATH BUN_JSC_useDFGJIT=0

report() { echo "$*" | tee -a /exchange/report; }

# await COMMAND...: repeats it until it succeeds, for five minutes of the guest's clock.
await() {
  for _ in $(seq 600); do
    if "$@"; then return 0; fi
    sleep 0.5
  done
  echo "timeout: $*"
  tail -n 20 /var/log/kiseki/*.log
  exit 1
}

# recipe PATTERN: the example of MOUNT.md that matches, with a short idle timeout.
recipe() { grep -E "^    .*$1" /repo/docs/use/MOUNT.md | sed -E 's/^ +//; s/timeout=[0-9]+/timeout=10/'; }

install_kiseki() {
  mkdir -p /opt/bin /etc/kiseki
  ln -s /tmp/kiseki /opt/bin/kiseki
  # /usr is read-only.
  rm /sbin
  mkdir /sbin
  ln -s /usr/sbin/* /sbin/
  ln -sf /tmp/kiseki /sbin/mount.kiseki
  ln -sf /tmp/kiseki /sbin/umount.fuse.kiseki
  echo '127.0.0.1 node1' >> /etc/hosts
}

start_node() {
  kiseki serve --data-dir /tmp/node --listen 127.0.0.1:9100 2> /tmp/node.log &
  node=$!
  await test -e /tmp/node/listen
  kiseki tenant create acme --ca /tmp/node/pki --out /etc/kiseki/acme.json > /dev/null
}

is_unmounted() { ! grep -q fuse.kiseki /proc/self/mounts; }
is_flushing() { grep -qsa 'mount-flus[h]' /proc/[0-9]*/cmdline; }
has_exited() { ! grep -qsa 'mount-proces[s]' /proc/[0-9]*/cmdline; }

# try_on_demand DIRECTORY: the node is stopped, so the last write is still in the mount process when the automounter unmounts.
try_on_demand() {
  mkdir "$1/results"
  echo first > "$1/results/a"
  report "mounted on access: $(findmnt -rno FSTYPE -M "$1" | tail -n 1)"
  kill -STOP "$node"
  echo last > "$1/results/b"
  await is_flushing
  is_unmounted || report "the expiry waits for the flush"
  kill -CONT "$node"
  await has_exited
  if is_unmounted; then report "stays unmounted"; fi
  report "after a new access: $(cat "$1/results/a") $(cat "$1/results/b")"
}
