# shellcheck shell=bash
# The backup's service and timer, on the machine that boot.sh has started. /run/test/kiseki.deb is the package.
run_backup() {
  systemctl start kiseki-backup.service 2> /dev/null || true
  echo "$1: $(systemctl show -P ActiveState kiseki-backup.service), $(find /mnt/backup /var/tmp/backup -path '*/points/*' -prune | wc -l) backups"
}

dpkg -i /run/test/kiseki.deb > /run/dpkg.log 2>&1 || { cat /run/dpkg.log; exit 1; }
echo "KISEKI_LISTEN=127.0.0.1:9100" > /etc/kiseki/node.env
systemctl start kiseki-node.service
until [ -e /var/lib/kiseki/listen ]; do sleep 0.1; done
kiseki tenant create acme --ca /var/lib/kiseki/pki --out /etc/kiseki/acme.json > /dev/null
seq 100000 > /run/numbers
kiseki sync /run/numbers kiseki://default/numbers --data-addr 127.0.0.1:9100 --tenant acme > /dev/null 2>&1
mkdir -p /mnt/backup /var/tmp/backup

echo "timer: $(systemctl is-enabled kiseki-backup.timer)"
run_backup "no destination"
echo "KISEKI_BACKUP_TO=/mnt/backup/kiseki" > /etc/kiseki/backup.env
run_backup "root's directory"
chown kiseki /var/tmp/backup
echo "KISEKI_BACKUP_TO=/var/tmp/backup" > /etc/kiseki/backup.env
run_backup "in /var/tmp"

# The manual's commands. The timer has last run two days ago, so it catches up at once.
rm /var/lib/kiseki/last-backup
mkdir -p /var/lib/systemd/timers
touch -d "2 days ago" /var/lib/systemd/timers/stamp-kiseki-backup.timer
sed -n '/^### Every night/,/^### A place/p' /run/test/RECOVERY.md | sed -n 's/^    //p' > /run/manual
grep -v '^systemctl start' /run/manual | bash -e 2> /dev/null
until [ -e /var/lib/kiseki/last-backup ]; do
  ! systemctl is-failed --quiet kiseki-backup.service || { journalctl --no-pager -u kiseki-backup; exit 1; }
  sleep 0.1
done
grep '^systemctl start' /run/manual | bash -e
kiseki restore --from /mnt/backup/kiseki --check | sed 's/^kiseki: backup [^ ]* \([^,]*\),.*/by the timer: \1/'

dpkg --purge kiseki > /run/dpkg.log 2>&1 || { cat /run/dpkg.log; exit 1; }
echo "purged: $(systemctl is-active kiseki-backup.timer)"
find /etc/systemd -name '*kiseki*'
