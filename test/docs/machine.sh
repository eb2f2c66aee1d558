# shellcheck shell=bash
# What a reader of the manual does by hand, or has at the site. machine.ts loads this into its shell, and sets REPO.

isolate() (
  set -e
  ip link set lo up
  for directory in /srv /mnt /run /nvme /var/log /tmp/kiseki-cache /usr/local/bin; do
    mkdir -p $directory
    mount -t tmpfs -o mode=755 tmpfs $directory
  done
  chmod 700 /tmp/kiseki-cache
  for directory in /etc /usr/sbin; do
    mkdir -p /run/{upper,work}$directory
    mount -t overlay -o lowerdir=$directory,upperdir=/run/upper$directory,workdir=/run/work$directory overlay $directory
  done
  rm -rf /etc/kiseki /etc/hosts /etc/fstab /usr/sbin/{mount,mount.fuse,umount.fuse}.kiseki
  printf '127.0.0.%s\n' '1 localhost' '10 node1' '11 n1 e1' '12 n2 e2' '13 n3 e3' >/etc/hosts
)

# repeat COMMAND...: until it succeeds. Prints the output of that run. The pauses grow to a second, because a run may be expensive.
repeat() {
  local deadline=$((SECONDS + 90)) tenths=0
  until "$@" &>/run/repeated; do
    ((SECONDS < deadline)) || { cat /run/repeated && return 1; }
    sleep "$((tenths < 10 ? ++tenths : tenths))e-1"
  done
  cat /run/repeated
}

# on_terminal COMMAND LINE...: types each line at the next prompt.
on_terminal() {
  local command=$1 line answered=
  shift
  : >/run/terminal
  for line; do
    until [[ $(</run/terminal) =~ :\ ?$ && $(</run/terminal) != "$answered" ]]; do sleep 0.05; done
    answered=$(</run/terminal)
    echo "$line"
  done | script -qefc "$command" /dev/null | tee /run/terminal
  return "${PIPESTATUS[1]}"
}

# interrupt CONDITION COMMAND...: ends the command once the condition holds. Its output so far is in /run/screen.
interrupt() {
  : >/run/screen
  "${@:2}" &>/run/screen &
  repeat eval "$1" && kill $! && wait $!
  local status=$?
  cat /run/screen
  return $status
}

# Both by the node's data directory.
declare -A node_pids node_commands

# serve COMMAND...: leaves a node running, as in a terminal of its own.
serve() {
  local log
  log=$(mktemp /run/node-XXXXXX.log)
  [[ $* =~ --data-dir\ ([^ ]+) ]] || return
  "$@" &>"$log" &
  node_pids[${BASH_REMATCH[1]}]=$!
  node_commands[${BASH_REMATCH[1]}]=$*
  repeat eval "grep -q 'serving on' $log || ! kill -0 $!"
  cat "$log"
  grep -q 'serving on' "$log"
}

stop_node() {
  local directory=${1:-/srv/kiseki}
  kill "${node_pids[$directory]}" && wait "${node_pids[$directory]}" && unset "node_pids[$directory]"
}

stop_nodes() {
  local directory
  for directory in "${!node_pids[@]}"; do stop_node "$directory" || return; done
}

# With its last command line.
start_node() { eval "serve ${node_commands[/srv/kiseki]}"; }

# start_other_nodes CLUSTER_FILE
start_other_nodes() {
  serve kiseki serve --cluster "$1" --node-id b --data-dir /srv/b --listen n2:9100 &&
    serve kiseki serve --cluster "$1" --node-id c --data-dir /srv/c --listen n3:9100
}

# Members on n1, n2 and n3, with the CA etcd-ca.pem. They and their clients use etcd.pem and etcd.key.
start_etcd() {
  local member peers=n1=http://127.0.0.11:2380,n2=http://127.0.0.12:2380,n3=http://127.0.0.13:2380
  local certificate=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
  "${certificate[@]}" -subj /CN=ca -keyout etcd-ca.key -out etcd-ca.pem || return
  "${certificate[@]}" -subj /CN=etcd -keyout etcd.key -out etcd.pem -CA etcd-ca.pem -CAkey etcd-ca.key -addext subjectAltName=DNS:n1,DNS:n2,DNS:n3 || return
  for member in 1 2 3; do
    etcd --name n$member --data-dir /srv/etcd$member --initial-cluster $peers \
      --{listen,initial-advertise}-peer-urls=http://127.0.0.1$member:2380 \
      --listen-client-urls https://127.0.0.1$member:2379 --advertise-client-urls https://n$member:2379 \
      --cert-file etcd.pem --key-file etcd.key --trusted-ca-file etcd-ca.pem --client-cert-auth &>/run/etcd$member.log &
  done
  repeat etcdctl --endpoints https://n1:2379,https://n2:2379,https://n3:2379 --cacert etcd-ca.pem --cert etcd.pem --key etcd.key endpoint health
}

# Replaces the example cluster's etcd, which is a job of this shell.
start_empty_etcd() {
  local pid
  pid=$(jobs -p %etcd) && kill "$pid" || return
  wait "$pid"
  rm -r /srv/etcd
  etcd --data-dir /srv/etcd 2>etcd.log &
  repeat etcdctl endpoint health
}

# With a Ceph pool and a user, both called kiseki.
start_ceph() { "$REPO/scripts/test-ceph" start "$HOME/ceph" mon osd && install -D "$HOME/ceph/ceph.conf" /etc/ceph/ceph.conf; }

# With a bucket called kiseki, which the variables give to kiseki and rclone. examples.long.test.ts sets MINIO.
start_s3() {
  export {AWS_ACCESS_KEY_ID,MINIO_ROOT_USER}=kiseki-test {AWS_SECRET_ACCESS_KEY,MINIO_ROOT_PASSWORD}=kiseki-test-secret
  export {AWS_ENDPOINT_URL,RCLONE_CONFIG_S3_ENDPOINT}=http://127.0.0.1:9000 RCLONE_CONFIG_S3_{TYPE=s3,PROVIDER=Other,ENV_AUTH=true}
  MINIO_UPDATE=off MINIO_BROWSER=off "$MINIO" server "$HOME/minio" --address 127.0.0.1:9000 &>/run/minio.log &
  repeat rclone mkdir s3:kiseki
}

# Whether the manual's `rclone serve s3` gives a file to its key, and to no other.
reads_through_s3() {
  local get=(rclone cat --retries 1 --low-level-retries 1 --s3-provider Other --s3-endpoint http://127.0.0.1:8080 :s3:imagenet/labels.csv)
  "${get[@]}" --s3-access-key-id ACCESS_KEY --s3-secret-access-key SECRET_KEY | grep -qx 1000 &&
    ! "${get[@]}" --s3-access-key-id ACCESS_KEY --s3-secret-access-key other
}

create_dataset() {
  local image
  mkdir -p "$1" && seq 1000 >"$1/labels.csv" || return
  for image in {1..20}; do head -c 110K /dev/urandom >"$1/$image.jpg"; done
}

# Freezes the mount at /mnt/data with a buffered write to train/labels.csv, while a second mount writes the same bytes.
write_while_suspended() {
  local pid
  pid=$(kiseki cache stats /mnt/data | grep -oP 'process \K\d+') && mkdir /mnt/other && kiseki mount /mnt/other || return
  python3 - "$pid" <<'END' && kiseki umount /mnt/other
import contextlib, os, signal, sys
mine, theirs = (os.open(f"/mnt/{mount}/train/labels.csv", os.O_WRONLY) for mount in ("data", "other"))
os.write(mine, b"A")
os.kill(int(sys.argv[1]), signal.SIGSTOP)
os.write(theirs, b"B")
os.fsync(theirs)
os.kill(int(sys.argv[1]), signal.SIGCONT)
with contextlib.suppress(OSError):
    os.fsync(mine)
END
}
