# shellcheck shell=bash
# Stops, restarts and reboots mounts that are in use, on a machine that is also their node. boot.sh runs it twice, and only /run/test is kept.
UNITS=/etc/systemd/system
KEPT=/run/test
export KISEKI_DATA_ADDR=127.0.0.1:9100 KISEKI_TENANT=acme

await() {
  for _ in $(seq 1200); do
    if "$@"; then return; fi
    sleep 0.1
  done
  echo "timeout: $*"
  journalctl --no-pager | tail -n 40
  exit 1
}

# unit NAME LINE...
unit() { mkdir -p "$(dirname "$UNITS/$1")" && printf '%s\n' "${@:2}" > "$UNITS/$1"; }

has_closed() { [ "$(grep -cs . "$KEPT/closed/$1")" -ge 20 ] 2> /dev/null; }

# keep_busy NAME MOUNTPOINT: a writer that systemd neither orders nor stops.
keep_busy() {
  systemd-run --quiet -p DefaultDependencies=no bash /run/writer "$1" "$2"
  await has_closed "$1"
}

# report NAME: compares the node's files with those that the writer has closed.
report() {
  local name lost=0
  kiseki sync "kiseki://default/$1" "/run/stored-$1" > /dev/null 2>&1 || true
  while read -r name; do grep -qsx "$name" "/run/stored-$1/$name" || lost=$((lost + 1)); done < "$KEPT/closed/$1"
  echo "$1: $lost lost$(grep -qx final "$KEPT/closed/$1" && echo ", final state closed")"
}

report_bare() { if touch "$1/stray" 2> /dev/null; then echo "$1: writable"; else echo "$1: refuses writes"; fi; }

ln -sf $KEPT/kiseki /usr/local/bin/kiseki
for helper in mount mount.fuse umount.fuse; do ln -sf $KEPT/kiseki /sbin/$helper.kiseki; done
cp $KEPT/contrib/systemd/*.service $UNITS
install -D -t /usr/lib/systemd/system-generators $KEPT/contrib/systemd/kiseki-generator
systemd-sysusers $KEPT/contrib/package/sysusers.conf 2> /dev/null
mkdir -p $KEPT/{closed,etc,node,shared} /mnt/{fstab,command,shared}
chown kiseki: $KEPT/{node,shared}
ln -s $KEPT/etc /etc/kiseki
echo "KISEKI_LISTEN=$KISEKI_DATA_ADDR" > /etc/kiseki/node.env
env | grep ^KISEKI_ | tee /etc/kiseki/mnt-{unit,soft}.env > /dev/null
echo KISEKI_MOUNT_OPTIONS=soft,timeo=2 >> /etc/kiseki/mnt-soft.env
# With _netdev, systemd orders the node's directories as it would on NFS.
cat > /etc/fstab << END
$KEPT/node /var/lib/kiseki none bind,_netdev 0 0
$KEPT/shared /mnt/shared none bind,_netdev 0 0
$KISEKI_DATA_ADDR/acme/default /mnt/fstab kiseki defaults,_netdev,nofail 0 0
END
cat > /run/writer << 'END'
store() { echo "$1" > "$1" && echo "$1" >> "/run/test/closed/$name"; }
name=$1
trap 'sleep 2; store final; exit' TERM
mkdir -p "$2/$name" && cd "$2/$name" || exit
while store "$$-$((++count))"; do sleep 0.05; done
END
unit test.service.d/outlast.conf '[Unit]' DefaultDependencies=no
unit kiseki-node.service.d/shared.conf '[Service]' ReadWritePaths=/mnt/shared
unit etcd.service '[Service]' Type=oneshot RemainAfterExit=yes 'ExecStart=/bin/sleep 1' \
  "ExecStop=-/bin/sh -c 'systemctl is-active kiseki-node > $KEPT/node-at-stop-of-etcd'"
for kind in unit fstab; do
  unit "on-$kind.service" '[Unit]' "RequiresMountsFor=/mnt/$kind" '[Service]' KillMode=mixed "ExecStart=/bin/bash /run/writer service-on-$kind /mnt/$kind"
done
unit site.target '[Unit]' 'Wants=on-unit.service on-fstab.service remote-fs.target kiseki-node.service etcd.service'
systemctl --quiet enable kiseki@mnt-unit

if [ -e $KEPT/node-at-stop-of-etcd ]; then
  echo "when etcd stopped, the node was $(cat $KEPT/node-at-stop-of-etcd)"
  systemctl start kiseki-node
  for name in service-on-{unit,fstab} reboot-{unit,fstab,command}; do report "$name"; done
  systemctl stop kiseki-node mnt-shared.mount var-lib-kiseki.mount
  rm $KEPT/closed/*

  systemd-analyze verify --man=no site.target 2>&1 | grep cycle || true
  systemctl start site.target
  for kind in unit fstab; do await has_closed "service-on-$kind"; done
  # in_order UNIT...: each has started only when the one before it was active.
  in_order() {
    while [ $# -gt 1 ]; do
      [ "$(systemctl show -P ActiveEnterTimestampMonotonic "$1")" -le "$(systemctl show -P InactiveExitTimestampMonotonic "$2")" ] || echo "$2 has started before $1"
      shift
    done
  }
  in_order etcd kiseki-node kiseki@mnt-unit
  in_order kiseki-node mnt-unit.mount on-unit
  in_order mnt-shared.mount kiseki-node mnt-fstab.mount on-fstab
  findmnt --raw --noheadings --output TARGET,VFS-OPTIONS --types fuse.kiseki | sort
  exit
fi

systemctl start kiseki-node etcd
kiseki tenant create acme --ca /var/lib/kiseki/pki --out /etc/kiseki/acme.json > /dev/null 2>&1
systemctl start kiseki@mnt-unit mnt-fstab.mount

for verb in restart stop; do
  keep_busy "$verb" /mnt/unit
  systemctl "$verb" kiseki@mnt-unit
  report "$verb"
  echo "$(systemctl is-active kiseki@mnt-unit), $(systemctl show -P Result kiseki@mnt-unit)"
done
report_bare /mnt/unit

systemctl start on-unit
await has_closed service-on-unit
systemctl restart kiseki@mnt-unit
await eval "tail -n 1 $KEPT/closed/service-on-unit | grep -qvx final"
systemctl stop kiseki@mnt-unit
report service-on-unit
echo "stopped with its service: $(systemctl is-active on-unit kiseki@mnt-unit | xargs)"

exec 3< /mnt/fstab
systemctl restart mnt-fstab.mount 2> /dev/null || echo "the busy mount of fstab is $(systemctl is-active mnt-fstab.mount)"
exec 3<&-
systemctl stop mnt-fstab.mount
report_bare /mnt/fstab

# The outage outlasts the waits of kiseki umount, of umount(8) and of a mount process after SIGTERM, together.
systemctl start kiseki@mnt-{unit,soft}
for kind in unit soft; do keep_busy "outage-$kind" "/mnt/$kind"; done
systemctl kill --signal STOP kiseki-node
systemctl stop kiseki@mnt-{unit,soft} &
sleep 130
systemctl kill --signal CONT kiseki-node
wait $!
for kind in unit soft; do report "outage-$kind"; done

rm $KEPT/closed/*
systemctl start site.target
systemd-run --quiet --scope -p DefaultDependencies=no kiseki mount /mnt/command
for kind in unit fstab command; do keep_busy "reboot-$kind" "/mnt/$kind"; done
for kind in unit fstab; do await has_closed "service-on-$kind"; done
# The reboot ends this script, so nothing else records its status.
echo 0 > $KEPT/status
systemctl start --no-block --job-mode replace-irreversibly reboot.target
sleep infinity
