# shellcheck shell=bash
# The checks of docs/operate/KEYS.md, in the shell of machine.sh.

# grant_to LABEL...: writes LABEL.json.
grant_to() {
  local label
  for label; do kiseki tenant grant acme --data-dir /srv/kiseki --namespace default --expires 1h --label "$label" --out "$label.json" || return; done
}

# Alice can enter the shared mount in three ways: as a member, as the owner of its root, and through an ACL.
share_with_alice() {
  groupadd climate && useradd --groups climate alice && kiseki umount /mnt/data && kiseki mount /mnt/data -o allow_other,acl &&
    chown alice:climate /mnt/data && chmod 2770 /mnt/data && setfacl -m user:alice:rwx,default:user:alice:rwx /mnt/data &&
    runuser -u alice touch /mnt/data/hers
}

# is_refused REASON COMMAND...
is_refused() { ! "${@:2}" &>/run/refusal && cat /run/refusal && grep -q "$1" /run/refusal; }

# write_marked MARK: as a name, as content in a record, and as content in a chunk.
write_marked() { echo "$1-small" >"/mnt/data/$1-name" && seq -f "$1-large %g" 20000 >"/mnt/data/$RANDOM" && sync /mnt/data; }

# decrypted_marks DATA_DIR CREDENTIALS
decrypted_marks() {
  /usr/bin/python3 "$REPO/test/docs/decrypt_all.py" "$@" >/run/decrypted || echo failed
  grep -aoE '(before|after)-(name|small|large)' /run/decrypted | sort -u | xargs
}

# All that an administrator could take along from a stopped node.
keep_copies() { mkdir /srv/kept && cp -a /srv/kiseki acme.json acme-2.json /srv/kept; }

# The copies neither connect, nor decrypt later data on a later disk. A snapshot keeps one earlier chunk readable.
copies_read_nothing_new() {
  local kept=/srv/kept
  write_marked after &&
    kiseki tenant renew acme --ca $kept/kiseki/pki --credentials $kept/acme-2.json &&
    is_refused 'CA was replaced' kiseki ls kiseki://default/ --credentials $kept/acme-2.json &&
    is_refused 'CA was replaced' kiseki clients --ca $kept/kiseki/pki --data-addr node1:9100 &&
    grep -x before-small /mnt/data/.kiseki/snapshots/before/before-name &&
    stop_node &&
    diff <(decrypted_marks $kept/kiseki $kept/acme-2.json) <(echo before-{large,name,small}) &&
    diff <(decrypted_marks /srv/kiseki $kept/acme.json) <(echo) &&
    diff <(decrypted_marks /srv/kiseki $kept/acme-2.json) <(echo before-large) &&
    diff <(decrypted_marks /srv/kiseki acme-3.json) <(echo {after,before}-{large,name,small}) &&
    "$REPO/contrib/recover/recover-file.py" /srv/kiseki acme-3.json default after-name recovered &&
    grep -x after-small recovered &&
    start_node
}
