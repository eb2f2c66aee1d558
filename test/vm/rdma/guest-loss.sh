#!/bin/bash
# Runs in a guest as /exchange/run.sh. A storage node and a mount each have a software RoCE device, at the ends of a cable that loses one
# packet in 500. Prints "PASS what" for each thing that was seen.
set -u
ulimit -l unlimited
NODE_ADDRESS=10.0.0.1
MOUNT_ADDRESS=10.0.0.2
NODE=$NODE_ADDRESS:9100

fail() {
  echo "FAIL $1"
  cat /tmp/serve.log /tmp/mount.log 2> /dev/null
  exit 1
}

wait_for() { # log, text
  for _ in $(seq 300); do
    grep -q "$2" "$1" && return
    sleep 1
  done
  fail "waiting for $2 in $1"
}

# rdma_rxe works only in the first network namespace, so both addresses are local. The rule sends packets over the cable nevertheless.
set_up_end() { # device, its address, the other end's address, routing table
  ip addr add "$2/24" dev "$1" && ip link set "$1" up &&
    echo 1 > "/proc/sys/net/ipv4/conf/$1/accept_local" &&
    ip route add "$3" dev "$1" src "$2" table "$4" && ip rule add priority 10 iif lo to "$3" table "$4" &&
    tc qdisc add dev "$1" root netem loss 0.2% &&
    rdma link add "rxe_$1" type rxe netdev "$1"
}

ip link add node type veth peer name mount || fail "a cable"
set_up_end node $NODE_ADDRESS $MOUNT_ADDRESS 101 || fail "the node's device"
set_up_end mount $MOUNT_ADDRESS $NODE_ADDRESS 102 || fail "the mount's device"
{ ip rule add priority 20 table local && ip rule del priority 0; } || fail "the order of the routing rules"
cd /tmp || exit 1

./kiseki serve --data-dir node --listen $NODE --transports verbs --fabric-interface $NODE_ADDRESS > serve.log 2>&1 &
wait_for serve.log '"provider":"verbs",.*a fabric is ready'
./kiseki tenant create t --ca node/pki --out t.json || fail "a tenant"
mkdir mnt
./kiseki mount mnt --data-addr $NODE --credentials t.json --cache-mode bypass --log-file mount.log \
  -o transport=verbs,fabric_interface=$MOUNT_ADDRESS || fail "a mount"
wait_for mount.log 'bodies go over the fabric'

dd if=/dev/urandom of=bytes bs=1M count=6 2> /dev/null
{ cp bytes mnt/file && sync mnt && echo 3 > /proc/sys/vm/drop_caches && cmp bytes mnt/file; } || fail "the same bytes"
./kiseki cache stats mnt | grep '^transport' | tee stats
grep -q 'fabric verbs: [1-9][0-9.]* MiB' stats || fail "they went by RDMA"
./kiseki umount mnt || fail "umount"
for device in node mount; do
  tc -s qdisc show dev $device | tee queue
  grep -q 'dropped [1-9]' queue || fail "packets from the $device were lost"
done
kill %1
wait %1 || fail "the node ends with status 0"
echo "PASS packets were lost on the way"
echo "PASS content goes by RDMA, and is the same, though packets are lost"
