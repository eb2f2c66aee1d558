#!/bin/bash
# Boots a Slurm cluster, with munge and a kiseki storage node, and stays until standard input ends.   boot.sh start DIRECTORY
# DIRECTORY has kiseki, slurm/ (contrib/slurm) and site.conf (lines for slurm.conf), and is /run/test inside. DIRECTORY/ready appears when jobs can run.
# If site.conf defines compute2, that node gets a second slurmd, whose /tmp and directories of kiseki are its own.
# If DIRECTORY/own-storage exists, no storage node is started.
# The cluster has its own mounts, network, processes and freezer cgroup, on an overlay of this machine's root.
set -euo pipefail
DIRECTORY=$2

case $1 in
  start)
    exec unshare --mount --propagation private "$0" cgroup "$DIRECTORY"
    ;;

  cgroup)
    findmnt --raw --noheadings --output TARGET --types fuse.kiseki | xargs --no-run-if-empty umount -i -l 2>/dev/null || true
    mkdir "$DIRECTORY"/{freezer,disk}
    mount -t cgroup -o freezer cgroup "$DIRECTORY/freezer"
    group=$DIRECTORY/freezer/kiseki-test-$$
    mkdir "$group"
    trap 'find "$group" -depth -type d -exec rmdir {} +' EXIT
    (
      echo "$BASHPID" >"$group/cgroup.procs"
      exec unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child "$0" root "$DIRECTORY"
    )
    ;;

  root)
    mount -t tmpfs tmpfs "$DIRECTORY/disk"
    mkdir "$DIRECTORY"/disk/{upper,work,root}
    root=$DIRECTORY/disk/root
    mount -t overlay overlay -o "lowerdir=/,upperdir=$DIRECTORY/disk/upper,workdir=$DIRECTORY/disk/work" "$root"
    # The host's /proc is still mounted: it gives the pid by which the tests enter.
    read -r pid _ </proc/self/stat
    echo "$pid" >"$DIRECTORY/pid"
    mount -t proc proc "$root/proc"
    mount -t sysfs sysfs "$root/sys"
    # Only the read-ahead of mounts, which the Prolog sets, stays writable.
    mount --bind "$root/sys/devices/virtual/bdi" "$root/sys/devices/virtual/bdi"
    mount -o remount,bind,ro "$root/sys"
    mount -t tmpfs -o mode=755 tmpfs "$root/sys/fs/cgroup"
    mkdir "$root/sys/fs/cgroup/freezer"
    mount -t cgroup -o freezer cgroup "$root/sys/fs/cgroup/freezer"
    mount -t tmpfs -o mode=755 tmpfs "$root/dev"
    for device in null zero random urandom tty; do cp -a "/dev/$device" "$root/dev/"; done
    mknod -m 666 "$root/dev/fuse" c 10 229
    ln -s /proc/self/fd "$root/dev/fd"
    ln -s /proc/self/fd/0 "$root/dev/stdin"
    mount -t tmpfs -o mode=755 tmpfs "$root/run"
    mount -t tmpfs -o mode=1777 tmpfs "$root/tmp"
    mkdir "$root"/run/{test,before}
    mount --bind "$DIRECTORY" "$root/run/test"
    cp "$0" "$root/run/boot.sh"
    cd "$root"
    pivot_root . run/before
    umount -l /run/before
    exec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root /run/boot.sh daemons /run/test
    ;;

  daemons)
    # A frozen process would survive the end of the namespace's first process.
    trap 'find /sys/fs/cgroup/freezer -mindepth 2 -name freezer.state -exec sh -c "echo THAWED >\$0" {} \;' EXIT
    ip link set lo up
    # getaddrinfo with AI_ADDRCONFIG, as Slurm calls it, finds nothing while 127.0.0.1 is the only address.
    ip address add 127.0.0.2/8 dev lo
    hostname compute1
    rm -rf /etc/hosts /etc/kiseki /etc/slurm /var/cache/kiseki /var/log/kiseki /usr/share/kiseki /usr/local/bin/kiseki
    echo '127.0.0.1 localhost compute1 compute2 node1' >/etc/hosts
    mkdir -p /dev/shm /etc/kiseki /etc/slurm /usr/share/kiseki /run/munge /run/slurm/{controller,compute1,compute2} /mnt/observer
    install -m 755 /run/test/kiseki /usr/bin/kiseki
    cp -r /run/test/slurm /usr/share/kiseki/
    useradd --create-home jobuser

    cat /run/test/site.conf - >/etc/slurm/slurm.conf <<END
ClusterName=test
SlurmctldHost=compute1
SlurmUser=root
StateSaveLocation=/run/slurm/controller
SlurmdSpoolDir=/run/slurm/%n
SlurmdPidFile=/run/slurm/%n.pid
SlurmctldLogFile=/run/test/slurmctld.log
SlurmdLogFile=/run/test/%n.log
ProctrackType=proctrack/cgroup
TaskPlugin=task/none
MpiDefault=none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1
SlurmdParameters=config_overrides
NodeName=compute1 CPUs=8
PartitionName=main Nodes=ALL Default=YES
END
    echo CgroupPlugin=cgroup/v1 >/etc/slurm/cgroup.conf
    (umask 077 && head -c 128 /dev/urandom >/run/munge/key)
    munged --force --key-file /run/munge/key --log-file /run/munge/log --seed-file /run/munge/seed
    printf '%s\n' 'NodeName=compute1 AutoBasePath=true BasePath=/run/slurm/compute1-jobs' \
      'NodeName=compute2 AutoBasePath=true BasePath=/run/slurm/compute2-jobs' >/etc/slurm/job_container.conf
    slurmctld
    if grep -q ^NodeName=compute2 /run/test/site.conf; then unshare --mount --uts "$0" compute2 "$DIRECTORY"; fi
    slurmd

    if ! [ -e /run/test/own-storage ]; then
      kiseki serve --data-dir /run/storage --listen 127.0.0.1:9100 2>/run/test/storage.log &
      echo $! >/run/storage.pid
      until [ -e /run/storage/listen ]; do sleep 0.1; done
      kiseki tenant create acme --ca /run/storage/pki --out /etc/kiseki/acme.json
      install -D -o jobuser -m 600 /etc/kiseki/acme.json ~jobuser/.config/kiseki/acme.json
    fi
    until [ "$(sinfo --noheader --format=%T)" = idle ]; do sleep 0.1; done
    touch /run/test/ready
    # As the first process, bash also reaps orphans meanwhile.
    cat >/dev/null
    ;;

  compute2)
    hostname compute2
    for own in /tmp /etc/kiseki /run/kiseki-slurm /var/cache/kiseki; do
      mkdir -p "$own"
      mount -t tmpfs -o "mode=$(stat -c %a "$own")" tmpfs "$own"
    done
    slurmd
    ;;
esac
