#!/bin/bash
# shellcheck source=test/vm/hosts/common.sh
source /repo/test/vm/hosts/common.sh
echo 0 > /proc/sys/fs/leases-enable
install_kiseki
start_node
kiseki mount /mnt --data-addr node1:9100 --tenant acme --cache-dir /tmp/cache -o cache_encryption=off
mkdir /mnt/train
head -c 1M /dev/urandom | tee /tmp/original > /mnt/train/file
kiseki stage --dataset /mnt/train
python3 - << 'END' | tee /exchange/report
import ctypes, glob, mmap, os, subprocess
# Not Python's own mapping, which keeps the descriptor.
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
fd, original = os.open("/mnt/train/file", os.O_RDONLY), open("/tmp/original", "rb").read()
address = libc.mmap(None, len(original), mmap.PROT_READ, mmap.MAP_SHARED, fd, 0)
os.close(fd)
subprocess.run("kiseki cache wipe /mnt >&2; kiseki umount --force /mnt >&2; kiseki scrub --cache-dir /tmp/cache >&2", shell=True)
print("copies while mapped:", len(glob.glob("/tmp/cache/acme/*/files/*")))
print("mapping is intact:", ctypes.string_at(address, len(original)) == original)
END
await has_exited
kiseki scrub --cache-dir /tmp/cache
report "pools afterwards: $(find /tmp/cache -mindepth 2 -maxdepth 2 -type d | wc -l)"
