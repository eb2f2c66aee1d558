# Sourced by build, test and quickstart: brings what they need onto a bare Debian 12 with Node and npm, and nothing when it is all
# there already. Sets REPO (the repository's folder) and BUN.
set -euo pipefail

REPO=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)
BUN=$REPO/node_modules/.bin/bun

# What building needs: libfuse3.so.3 (embedded in the binary) and fusermount3.
BUILD_PACKAGES=(fuse3 libfuse3-3)
# What scripts/package needs.
PACKAGE_PACKAGES=(rpm openssl)
# What the tests need besides: headers and a compiler for the ABI test, and the programs that are run on a mount.
TEST_PACKAGES=(libfuse3-dev libfabric-dev libibverbs-dev gcc libc6-dev git sqlite3 rsync restic attr acl fuse-overlayfs tar python3 python3-cryptography make e2fsprogs exfat-fuse exfatprogs strace systemd shellcheck iproute2 nftables vde-switch vde-wirefilter etcd-server etcd-client man-db zsh fish faketime jq
  # scripts/package, and what tries its results.
  "${PACKAGE_PACKAGES[@]}" logrotate qemu-user-static
  # promtool, which checks the metrics, and a browser, which looks at the page.
  prometheus chromium
  # The recipe for other clouds in docs/use/DATASETS.md.
  rclone
  # The headers of aarch64, for the tests of constants and structs.
  gcc-aarch64-linux-gnu libc6-dev-arm64-cross
  # Guests with old kernels, and with RDMA in software: test/vm.
  qemu-system-x86 qemu-system-arm busybox-static cpio kmod zstd rdma-core ibverbs-providers librdmacm1
  # A one-node Slurm cluster: test/slurm.
  slurmctld slurmd slurm-client munge procps
  # MPI-IO, parallel HDF5 and PnetCDF: test/parallel.
  openmpi-bin libopenmpi-dev libhdf5-openmpi-dev libpnetcdf-dev pkgconf
  # An object store (scripts/test-ceph), and the header of its library.
  librados-dev ceph-mon ceph-osd ceph-common radosgw uuid-runtime curl)
# What only the tests of --long need.
LONG_PACKAGES=(autofs samba samba-vfs-modules smbclient)

say() { printf '%s\n' "$*" >&2; }
die() { say "$(basename -- "$0"): $*"; exit 1; }

# install_packages NAME...: installs the Debian packages that are missing. Needs root (or sudo without a password) only for that.
install_packages() {
  local missing=() name
  for name in "$@"; do
    [ "$(dpkg-query -W -f '${db:Status-Status}' "$name" 2>/dev/null || true)" = installed ] || missing+=("$name")
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  local as_root=()
  if [ "$(id -u)" -ne 0 ]; then
    if command -v sudo >/dev/null && sudo -n true 2>/dev/null; then
      as_root=(sudo -n)
    else
      die "missing Debian packages: ${missing[*]}. Installing them needs root: run 'apt-get install ${missing[*]}' as root, then this again"
    fi
  fi
  say "installing Debian packages: ${missing[*]}"
  local install=("${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}")
  # The package lists of a fresh container are empty or old: refresh them only when the first try fails.
  if ! "${install[@]}" >/dev/null 2>&1; then
    "${as_root[@]}" apt-get update -qq >&2 || die "apt-get update failed: is the network reachable?"
    "${install[@]}" >&2 || die "apt-get could not install: ${missing[*]}"
  fi
}

# install_modules: the npm packages of package-lock.json, unless exactly these are installed.
install_modules() {
  command -v npm >/dev/null || die "npm is missing: install Node 20 or newer, which brings it"
  local stamp=$REPO/node_modules/.installed-lock
  if [ -x "$BUN" ] && cmp -s "$REPO/package-lock.json" "$stamp"; then return 0; fi
  say "installing npm packages"
  (cd "$REPO" && npm ci --no-audit --no-fund --loglevel=error >&2) || die "npm ci failed"
  cp -- "$REPO/package-lock.json" "$stamp"
  "$BUN" --version >/dev/null || die "bun does not start: npm must be allowed to run install scripts"
}

# exec_with_own_mounts COMMAND...: becomes the command, in a mount namespace of its own where that is permitted. A namespace that another
# process creates, as a starting container does, would otherwise copy the command's mounts and keep them alive. The machine's own mounts
# and unmounts still propagate into it.
exec_with_own_mounts() {
  local unshare=(unshare --mount --propagation slave)
  if "${unshare[@]}" true 2>/dev/null; then exec "${unshare[@]}" "$@"; fi
  exec "$@"
}
