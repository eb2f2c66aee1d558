#!/bin/bash
# Runs inside the machine as /exchange/run.sh: queue pairs, then a storage node and mounts, whose content goes by RDMA (a RoCE device in software): by ibverbs
# itself, and by libfabric's verbs.
# Says "PASS what" for each thing that was seen.
set -u
ulimit -l unlimited
# The RDMA device has a network of its own; TLS goes by the loopback interface.
ADDRESS=10.0.0.1
NODE=127.0.0.1:9100
fail() {
  echo "FAIL $1"
  cat /tmp/serve.log /tmp/mount.log /tmp/low.log /tmp/two.log /tmp/second.log /tmp/many.log /tmp/spread.log 2> /dev/null
  exit 1
}
# A node serves before a slow fabric has opened.
wait_for_node() { # data directory, log, number of endpoints
  for _ in $(seq 180); do
    [ -f "$1/listen" ] && [ "$(grep -c 'a fabric is ready' "$2")" -ge "$3" ] && return
    sleep 1
  done
  fail "$3 endpoints of the node in $1"
}
ip link add d0 type dummy && ip addr add $ADDRESS/24 dev d0 && ip link set d0 up || fail "a network device"
rdma link add rxe0 type rxe netdev d0 || fail "an RDMA device"
cd /tmp || exit 1

/repo/node_modules/.bin/bun /repo/test/vm/rdma/queue-pairs.ts || fail "queue pairs"
chmod 666 /dev/infiniband/uverbs0
(ulimit -l 64 && /repo/node_modules/.bin/bun /repo/test/vm/rdma/queue-pairs.ts memlock) || fail "queue pairs with little memory to pin"

./kiseki serve --data-dir node --listen $NODE --fabric-interface $ADDRESS > serve.log 2>&1 &
NODE_PID=$!
wait_for_node node serve.log 2
grep -q '"provider":"verbs","domain":"rxe0"' serve.log && grep -q '"provider":"verbs;ofi_rxm","domain":"rxe0"' serve.log || fail "the node finds the device by itself"
echo "PASS the node finds the device by itself"
./kiseki tenant create t --ca node/pki --out t.json || fail "a tenant"
./kiseki transports --data-addr $NODE --credentials t.json --fabric-interface $ADDRESS > transports || fail "kiseki transports"
cat transports
grep -q '^verbs .*rxe0 .*rxe0 .*chosen by transport=auto' transports || fail "verbs is tried and chosen"
grep -q '^libfabric:verbs;ofi_rxm .*rxe0 .*rxe0' transports || fail "libfabric's verbs is tried"
echo "PASS verbs is tried and chosen, before libfabric"

mkdir mnt
./kiseki mount mnt --data-addr $NODE --credentials t.json --cache-mode bypass -o fabric_interface=$ADDRESS --log-file mount.log || fail "a mount"
# Until the slots are pinned, which takes seconds here, content goes by TLS.
for _ in $(seq 60); do grep -q 'bodies go over the fabric' mount.log && break; sleep 1; done
dd if=/dev/urandom of=bytes bs=1M count=24 2> /dev/null
cp bytes mnt/file && sync mnt && echo 3 > /proc/sys/vm/drop_caches && cmp bytes mnt/file || fail "the same bytes"
./kiseki cache stats mnt | grep '^transport' | tee stats
grep -q 'fabric verbs: [4-9][0-9]\.[0-9] MiB; by TLS .*, 0 fallbacks' stats || fail "they went by RDMA"
echo "PASS a mount's content goes by RDMA, and is the same"

# Several at a time, of sizes that end anywhere, read again by TLS alone.
for i in 1 2 3; do dd if=bytes of=mnt/part$i bs=65537 count=$((20 * i + 1)) 2> /dev/null & parts="${parts:-} $!"; done
wait $parts && sync mnt
mkdir tls && ./kiseki mount tls --data-addr $NODE --credentials t.json --cache-mode bypass -o transport=tcp || fail "a mount by TLS"
for i in 1 2 3; do head -c $((65537 * (20 * i + 1))) bytes | cmp - tls/part$i || fail "part $i by TLS"; done
./kiseki umount tls
mkdir lib
# Where the machine below is busy, the three seconds for its probe can be too short here.
for attempt in 1 2 3; do
  ./kiseki mount lib --data-addr $NODE --credentials t.json --cache-mode bypass -o transport=libfabric:verbs\;ofi_rxm,fabric_interface=$ADDRESS --log-file lib.log && break
  [ $attempt = 3 ] && fail "a mount by libfabric"
done
for _ in $(seq 60); do grep -q 'bodies go over the fabric' lib.log && break; sleep 1; done
dd if=/dev/urandom of=others bs=1M count=12 2> /dev/null
cp others lib/others && sync lib && cmp others mnt/others || fail "what libfabric wrote"
cmp bytes lib/file || fail "what libfabric reads"
./kiseki cache stats lib | grep '^transport' | tee stats
grep -q 'fabric verbs;ofi_rxm: [1-9][0-9.]* MiB; by TLS .*, 0 fallbacks' stats || fail "it went by libfabric"
./kiseki umount lib
echo "PASS what several wrote at a time by RDMA is read by TLS, and by libfabric"

# One that may pin 40 MiB has fewer slots.
mkdir low && (ulimit -l 40960 && /repo/node_modules/.bin/bun /repo/test/vm/rdma/without-ipc-lock.ts /tmp/kiseki mount low --data-addr $NODE --credentials t.json --cache-mode bypass \
  -o transport=verbs --log-file low.log) || fail "a mount with little memory to pin"
for _ in $(seq 60); do grep -q 'bodies go over the fabric' low.log && break; sleep 1; done
cmp others low/others || fail "what it reads"
grep -o '[0-9]* of [0-9]* slots for the fabric can be pinned' low.log && ./kiseki cache stats low | grep '^transport' | grep 'fabric verbs: [1-9]' || fail "it has fewer slots"
./kiseki umount low
echo "PASS with little memory to pin there are fewer slots"

# A node with two chunk servers: a queue pair to each, and no more pinned memory than for the node alone.
MANY=127.0.0.1:9110
./kiseki serve --data-dir many --listen $MANY --transports verbs --chunk-servers 2 > many.log 2>&1 &
MANY_PID=$!
wait_for_node many many.log 3
./kiseki tenant create v --ca many/pki --out v.json || fail "a tenant"
# Those of mounts, which only receive.
queue_pairs() { rdma resource show qp | grep -c 'type RC state RTR'; }
transport() { ./kiseki cache stats spread --json | grep -o "\"$1\": *[0-9]*" | head -1 | grep -o '[0-9]*$'; }
QUEUE_PAIRS=$(queue_pairs)
mkdir spread && ./kiseki mount spread --data-addr $MANY --credentials v.json --cache-mode bypass -o transport=verbs,transfer_workers=1 --log-file spread.log ||
  fail "a mount of two chunk servers"
for _ in $(seq 60); do grep -q 'bodies go over the fabric' spread.log && break; sleep 1; done
SPREAD_STATUS=/proc/$(transport pid)/status
PINNED=$(grep VmPin "$SPREAD_STATUS")
# A chunk's id selects its server. The third path is the one to the node.
for i in $(seq 20); do
  head -c 1M /dev/urandom > piece && cp piece "spread/$i" && sync spread && dd if="spread/$i" bs=1M iflag=direct status=none | cmp - piece || fail "piece $i"
  [ "$(queue_pairs)" -ge $((QUEUE_PAIRS + 3)) ] && break
done
[ "$(queue_pairs)" = $((QUEUE_PAIRS + 3)) ] || fail "a queue pair to each server: $(rdma resource show qp)"
cp bytes spread/file && sync spread && echo 3 > /proc/sys/vm/drop_caches || fail "a file for the servers"
BY_TLS=$(transport tlsBytes) BY_OTHERS=$(transport otherNodes)
cmp bytes spread/file || fail "the same bytes from two servers"
./kiseki cache stats spread | grep '^transport'
[ "$(transport otherNodes)" -gt "$BY_OTHERS" ] && [ "$(transport tlsBytes)" -lt $((BY_TLS + 1048576)) ] || fail "the servers sent them by RDMA"
[ "$(grep VmPin "$SPREAD_STATUS")" = "$PINNED" ] || fail "no more memory is pinned"
./kiseki umount spread
kill $MANY_PID
wait $MANY_PID || fail "the node with two chunk servers ends with status 0"
echo "PASS two chunk servers send content by RDMA into the same pinned memory"

# A node with two adapters, each on a network of its own: both are offered, and a client finds the one that it reaches.
ip link add d1 type dummy && ip addr add 10.0.1.1/24 dev d1 && ip link set d1 up && rdma link add rxe1 type rxe netdev d1 || fail "a second RDMA device"
TWO=127.0.0.1:9101
./kiseki serve --data-dir two --listen $TWO --transports verbs > two.log 2>&1 &
TWO_PID=$!
wait_for_node two two.log 2
grep -q '"domain":"rxe0"' two.log && grep -q '"domain":"rxe1"' two.log || fail "two devices are offered"
./kiseki tenant create u --ca two/pki --out u.json || fail "a tenant"
./kiseki transports --data-addr $TWO --credentials u.json > transports || fail "kiseki transports with two devices"
cat transports
for device in rxe0 rxe1; do
  grep -q "^verbs .*$device .*$device .*chosen by transport=auto" transports || fail "$device is tried with the node's of the same number"
done
mkdir second && ./kiseki mount second --data-addr $TWO --credentials u.json --cache-mode bypass -o transport=verbs,fabric_interface=rxe1 --log-file second.log ||
  fail "a mount by the second device"
for _ in $(seq 60); do grep -q 'bodies go over the fabric verbs (rxe1)' second.log && break; sleep 1; done
cp others second/others && sync second && echo 3 > /proc/sys/vm/drop_caches && cmp others second/others || fail "the same bytes by the second device"
./kiseki cache stats second | grep '^transport' | tee stats
grep -q 'fabric verbs: [2-9][0-9]\.[0-9] MiB; by TLS .*, 0 fallbacks' stats || fail "they went by the second device"
./kiseki umount second
kill $TWO_PID
wait $TWO_PID || fail "the node with two adapters ends with status 0"
echo "PASS a node with two adapters offers both, and the one that is reached is used"

# Its network goes down, and TLS takes over.
ip link set d0 down
cp bytes mnt/again && sync mnt && echo 3 > /proc/sys/vm/drop_caches && cmp bytes mnt/again && cmp bytes mnt/file || fail "TLS takes over"
grep -q 'bodies go by TLS' mount.log || fail "TLS takes over, and the log says so"
echo "PASS the fabric's network is down: TLS takes over"
./kiseki umount mnt || fail "umount"
kill $NODE_PID
wait $NODE_PID || fail "the node ends with status 0"
echo "PASS node and mount end in order"
