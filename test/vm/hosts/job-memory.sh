#!/bin/bash
# shellcheck source=test/vm/hosts/common.sh
source /repo/test/vm/hosts/common.sh
install_kiseki
start_node
export KISEKI_DATA_ADDR=node1:9100 KISEKI_TENANT=acme

# As with Slurm, the job has the limit, and its processes are in a group below.
mount -t cgroup2 none /sys/fs/cgroup
echo +memory > /sys/fs/cgroup/cgroup.subtree_control
job=/sys/fs/cgroup/job
mkdir -p $job/step
echo 256M > $job/memory.max
in_job() (
  echo 0 > $job/step/cgroup.procs
  exec "$@"
)
l1_mib() { kiseki cache stats --json /mnt | python3 -c 'import json, sys; print(round(json.load(sys.stdin)["l1"]["maxBytes"] / 2**20))'; }

in_job kiseki run /mnt -- python3 -c '
for i in range(130):
    with open(f"/mnt/result.{i}", "wb") as file:
        file.write(bytes([i + 1]) * (2 << 20))'
in_job kiseki mount /mnt
report "stored: $(du -cm --apparent-size /mnt/result.* | tail -n 1 | cut -f 1) MiB"
kiseki mount --replace /mnt
report "L1 after a live upgrade from outside: $(l1_mib) MiB"
report "$(kiseki mount --replace /mnt --cache-l1-max 256M 2>&1 | grep -o 'memory limit of 256M')"
kiseki umount /mnt
report "$(grep '^oom_kill ' $job/memory.events)"
