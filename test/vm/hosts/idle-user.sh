#!/bin/bash
# shellcheck source=test/vm/hosts/common.sh
source /repo/test/vm/hosts/common.sh
install_kiseki
start_node
echo 'alice:x:1000:1000::/tmp/alice:/bin/bash' >> /etc/passwd
install -d -o 1000 /tmp/alice /tmp/alice/mnt
install -o 1000 -m 600 /etc/kiseki/acme.json /tmp/alice/
HOME=/tmp/alice setpriv --reuid 1000 --regid 1000 --clear-groups kiseki mount /tmp/alice/mnt --data-addr node1:9100 --credentials /tmp/alice/acme.json
timeout 5 strace -qq -e trace=poll -o /tmp/trace -p "$(pgrep -f 'mount-process /tmp/alice')" || true
# poll([{fd=20, events=POLLIN}, {fd=5, events=POLLIN}], 2, 20) = 0
sed -nE 's/.*\], ([0-9]+), ([0-9]+)\).*/\1 descriptors, timeout \2 ms/p' /tmp/trace | sort | uniq -c
# Only waits count. The mount also checks its device alone, without waiting, before it goes to sleep.
report "descriptors: $(sed -nE 's/.*\], ([0-9]+), [1-9][0-9]*\).*/\1/p' /tmp/trace | sort -u | xargs)"
