# shellcheck shell=bash
# Powers off the machine of boot.sh while its mounts have unflushed files, behind a slow link. Prints how many of them the node has.
# The node and this script stand for another machine, so they outlast the shutdown.
UNITS=/etc/systemd/system
SOURCE=10.0.0.1:9100/acme/default

await() {
  for _ in $(seq 1200); do
    if "$@"; then return; fi
    sleep 0.1
  done
  echo "timeout: $*"
  journalctl --no-pager | tail -n 40
  exit 1
}

at_node() { nsenter --net="/proc/$network/ns/net" "$@"; }

# as_session NAME: a user mounts /mnt/NAME, in a unit that is ordered and stopped like a login session.
as_session() {
  install -d -o nobody "/mnt/$1"
  systemd-run --quiet --unit "$1" --uid nobody -E HOME=/run/home -p SendSIGHUP=yes -p After=network.target \
    sh -c "kiseki mount /mnt/$1 --data-addr 10.0.0.1:9100 --credentials /run/home/acme.json && cd /mnt/$1 && exec bash /run/job $1"
}

dpkg -i /run/test/kiseki.deb > /run/dpkg.log 2>&1
# The host's device may be for root only.
umount /dev/fuse && rm /dev/fuse && mknod -m 666 /dev/fuse c 10 229
mkdir -p $UNITS/test.service.d /mnt/command /mnt/check
printf '[Unit]\nDefaultDependencies=no\n' > $UNITS/test.service.d/outlast.conf
cat > $UNITS/link.service << 'END'
[Unit]
Wants=network.target network-online.target
Before=network.target network-online.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'ip address add 10.0.0.2/24 dev near && ip link set near up'
ExecStop=/bin/sh -c 'ip link set near down; touch /run/link-is-down; sleep infinity'
TimeoutStopSec=infinity
END
cat > /etc/fstab << END
$SOURCE /mnt/bg kiseki _netdev,nofail,bg 0 0
$SOURCE /mnt/retry kiseki _netdev,nofail,retry=10000,x-systemd.mount-timeout=infinity 0 0
END
printf 'KISEKI_DATA_ADDR=10.0.0.1:9100\nKISEKI_TENANT=acme\n' > /etc/kiseki/mnt-unit.env
# A job writes its last files when it is told to stop. By then systemd has tried to unmount the mounts with nofail.
cat > /run/job << 'END'
trap '' HUP
trap 'sleep 2; head -c 2000000 /dev/urandom | split -b 100000 - "$1/"; exit' TERM
mkdir "$1" && touch "/run/home/$1.ready"
while :; do sleep 1; done
END
systemctl daemon-reload

unshare --net sleep infinity &
network=$!
await test ! "/proc/$network/ns/net" -ef /proc/self/ns/net
ip link add near type veth peer name far netns $network
tc qdisc add dev near root tbf rate 20mbit burst 64k latency 50ms
at_node ip link set lo up
at_node ip address add 10.0.0.1/24 dev far
at_node kiseki serve --data-dir /run/node --listen 0.0.0.0:9100 --chunk-servers 0 > /run/node.log 2>&1 &
await test -e /run/node/listen
kiseki tenant create acme --ca /run/node/pki --out /etc/kiseki/acme.json > /dev/null
install -d -o nobody /run/home
install -m 600 -o nobody /etc/kiseki/acme.json /run/home

systemctl start link.service remote-fs.target
await grep -qs 'cannot mount yet' /var/log/kiseki/mnt-bg.log
at_node ip link set far up
await systemctl --quiet is-active mnt-bg.mount
await systemctl --quiet is-active mnt-retry.mount
systemctl start kiseki@mnt-unit
systemd-run --quiet --scope -p DefaultDependencies=no kiseki mount /mnt/command --data-addr 10.0.0.1:9100 --tenant acme
chmod 777 /mnt/command

for kind in bg retry unit command; do
  systemd-run --quiet --unit "job-$kind" -p After=remote-fs.target -p After=network.target sh -c "cd /mnt/$kind && exec bash /run/job $kind"
done
as_session logout
as_session user
for kind in bg retry unit command logout user; do await test -e "/run/home/$kind.ready"; done
systemctl stop logout
systemctl --no-block poweroff 2> /dev/null
await test -e /run/link-is-down

at_node kiseki sync kiseki://default /mnt/check --data-addr 10.0.0.1:9100 --tenant acme > /run/sync.log 2>&1
for directory in /mnt/check/*; do echo "${directory##*/}: $(find "$directory" -size 100000c | wc -l) files"; done
