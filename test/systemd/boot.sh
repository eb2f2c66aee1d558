#!/bin/bash
# Boots systemd as process 1 of namespaces of its own, on this machine's root folder seen through an overlay, and runs FOLDER/script there as a service.
# Prints what it prints; its exit status is that of the script.   boot.sh FOLDER
# systemd gets a control group of its own, and nothing of this machine's: not its network, mounts, devices but for /dev/fuse, or processes.
set -euo pipefail
FOLDER=$1
GROUP=kiseki-test-$$
# One hierarchy (v2), or systemd's own beside others (v1).
GROUPS_AT=()
for place in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
  if [ -e "$place/cgroup.procs" ]; then GROUPS_AT+=("$place"); fi
done
leave() {
  for place in "${GROUPS_AT[@]}"; do
    echo $$ > "$place/cgroup.procs"
    find "$place/$GROUP" -depth -type d -exec rmdir {} + || true
  done
}
trap leave EXIT
for place in "${GROUPS_AT[@]}"; do
  mkdir "$place/$GROUP"
  echo $$ > "$place/$GROUP/cgroup.procs"
done

: > "$FOLDER/output"
unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child --mount-proc --propagation private bash -euc '
  findmnt --raw --noheadings --output TARGET --types fuse.kiseki | xargs --no-run-if-empty umount -i -l 2> /dev/null || true
  ip link set lo up
  mount -t tmpfs tmpfs "$1/disk"
  mkdir "$1"/disk/{upper,work,root}
  root=$1/disk/root
  mount -t overlay overlay -o "lowerdir=/,upperdir=$1/disk/upper,workdir=$1/disk/work" "$root"
  mount -t proc proc "$root/proc"
  mount -t sysfs -o ro sysfs "$root/sys"
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mount -t cgroup2 cgroup "$root/sys/fs/cgroup"
  else
    mount -t tmpfs -o mode=755 tmpfs "$root/sys/fs/cgroup"
    mkdir "$root"/sys/fs/cgroup/{systemd,unified}
    mount -t cgroup -o none,name=systemd,xattr cgroup "$root/sys/fs/cgroup/systemd"
    mount -t cgroup2 cgroup "$root/sys/fs/cgroup/unified"
  fi
  mount -t tmpfs -o mode=755 tmpfs "$root/dev"
  for device in null zero full random urandom tty fuse; do
    touch "$root/dev/$device"
    mount --bind "/dev/$device" "$root/dev/$device"
  done
  mkdir "$root"/dev/{pts,shm}
  mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts "$root/dev/pts"
  mount -t tmpfs tmpfs "$root/dev/shm"
  ln -s pts/ptmx "$root/dev/ptmx"
  ln -s /proc/self/fd "$root/dev/fd"
  for folder in run tmp mnt; do mount -t tmpfs -o mode=1777 tmpfs "$root/$folder"; done
  mkdir "$root"/run/{test,before}
  mount --bind "$1" "$root/run/test"
  # A machine that has run the tests has some of these.
  rm -rf "$root"/etc/kiseki "$root"/var/lib/kiseki "$root"/var/log/kiseki
  # Each installation would otherwise index all manual pages of the machine.
  rm -f "$root/var/lib/man-db/auto-update"
  : > "$root/etc/fstab"
  cat > "$root/etc/systemd/system/test.service" << END
[Unit]
After=basic.target
[Service]
Type=oneshot
TimeoutStartSec=infinity
Environment=HOME=/root DEBIAN_FRONTEND=noninteractive
ExecStart=/bin/bash -e /run/test/script
ExecStopPost=/bin/sh -c "echo \$EXIT_STATUS > /run/test/status; systemctl exit --force"
StandardOutput=append:/run/test/output
StandardError=append:/run/test/output
END
  cat > "$root/etc/systemd/system/test.target" << END
[Unit]
Requires=basic.target test.service
END
  cd "$root"
  # Not chroot: units have user namespaces, which who is in a chroot may not make.
  pivot_root . run/before
  umount -l /run/before
  exec env -i container=unshare PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --system --unit=test.target --show-status=no --log-target=null
' boot "$FOLDER" > /dev/null 2>&1 || true
cat "$FOLDER/output"
exit "$(cat "$FOLDER/status")"
