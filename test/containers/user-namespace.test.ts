/** Mounts in an unprivileged user namespace, where the machine's root shows as user 65534. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cleanUp, TestNode } from "../support/harness.ts";
import { logIn, recipe, USER } from "./login.ts";

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

test("[CONTAINER-1] the recipe works with the user's default directories, and needs no fusermount3", async () => {
  const script = `
    echo 'echo result > data/out; kiseki status > /dev/null; ls -d /tmp/kiseki-*' > job.sh; chmod +x job.sh
    ${recipe("unshare -Urm kiseki run", node)}
    unshare -Urm bash -ec 'kiseki mount data --data-addr $NODE --tenant acme; cat data/out; kiseki umount data; ls .local/state/kiseki'`;
  // Root's own default directories are in the way.
  const prepare = "mkdir -m 700 /tmp/kiseki-cache /run/kiseki; mount --bind /dev/null /usr/bin/fusermount3";
  const result = await logIn(node, script, { prepare });
  expect(result).toEqual({
    status: 0,
    stderr: "",
    stdout: `/tmp/kiseki-${USER}\n/tmp/kiseki-cache\n/tmp/kiseki-cache-${USER}\nresult\n/home/user/data: flushed and unmounted\nhome-user-data.log\n`,
  });
});

test("[CONTAINER-1] another user's directory is refused as cache_dir, and so is one below a directory that all can write", async () => {
  const script = `
    for cache in /tmp/theirs /tmp/open/cache; do
      unshare -Urm kiseki run data --data-addr $NODE --tenant acme --cache-dir $cache -- true 2>&1 | cut -d ';' -f 1
    done`;
  const { stdout } = await logIn(node, script, { prepare: "install -d -o 5000 -m 755 /tmp/theirs; mkdir -m 777 /tmp/open" });
  expect(stdout).toBe(
    "kiseki: cache_dir /tmp/theirs: belongs to user 65534, not to user 0\n" +
      "kiseki: cache_dir /tmp/open/cache: others can replace it: /tmp/open is writable for others and not sticky\n",
  );
});

test("[CONTAINER-1] when the owner of its parent replaces cache_dir, no content goes there, and the pool is still wiped", async () => {
  const replace = `
    install -d -o 5000 -m 1777 /tmp/theirs; mkfifo -m 666 /run/mounted /run/replaced
    (read < /run/mounted; mv /tmp/theirs/cache /tmp/theirs/moved; mkdir /tmp/theirs/cache; cd /tmp/theirs/moved
     find . -type d -exec install -d -m 777 ../cache/{} ';'; echo > /run/replaced) &`;
  const script = `
    cat > job.sh <<'END'
    mount="kiseki mount data --data-addr $NODE --tenant acme --cache-dir /tmp/theirs/cache"
    $mount; mkdir data/set; seq 100000 > data/set/numbers; kiseki umount data > /dev/null
    $mount -o cache_encryption=off; kiseki mount --replace data
    kiseki cache stats data --json | grep -c '"path":"/tmp/theirs/cache/acme/'
    echo > /run/mounted; read < /run/replaced
    kiseki warmup data/set > /dev/null 2>&1
    until grep -rqs 99999 /tmp/theirs/moved /tmp/theirs/cache; do sleep 0.1; done
    find /tmp/theirs/cache -type f | wc -l
    kiseki umount data > /dev/null
    find /tmp/theirs/moved -mindepth 2 | wc -l
END
    unshare -Urm bash -e job.sh`;
  const result = await logIn(node, script, { prepare: replace });
  expect(result).toEqual({ status: 0, stderr: "", stdout: "1\n0\n0\n" });
});

test("[CONTAINER-5] a user without an entry in passwd gets the message of fusermount3, in one line", async () => {
  const script =
    "for how in --foreground --nonempty; do kiseki mount data --data-addr $NODE --tenant acme --log-level warn $how || true; done";
  const { stderr } = await logIn(node, script, { prepare: "umount /etc/passwd" });
  const line = "kiseki: /home/user/data: mounting failed (fusermount3: could not determine username): give this user an entry in passwd";
  expect(stderr.split("\n").map((text) => text.split(",")[0])).toEqual([line, line, ""]);
});
