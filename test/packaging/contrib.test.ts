/** The recipes in contrib/ that can be tested without Kubernetes or podman, using stubs and namespaces. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, FORGET_MOUNTS, KISEKI, run, runOk, tempDirectory } from "../support/harness.ts";

const CONTRIB = join(import.meta.dir, "../../contrib");

afterAll(cleanUp);

/** $1: the tar. Runs a node, a tenant and a mount in a root directory that contains only the tar's files. */
const IN_A_CONTAINER = `
set -e
${FORGET_MOUNTS}
ip link set lo up
mount -t tmpfs tmpfs /mnt
tar -C /mnt -xf "$1"
mount -t proc proc /mnt/proc
for device in null zero urandom random fuse; do touch /mnt/dev/$device; mount --bind /dev/$device /mnt/dev/$device; done
inside="env -i PATH=/usr/bin HOME=/tmp /usr/sbin/chroot /mnt /usr/bin/kiseki"
kiseki() { $inside "$@"; }
$inside serve --data-dir /data --listen 127.0.0.1:9100 > /dev/null 2>&1 & node=$!
for i in $(seq 600); do [ -e /mnt/data/listen ] && break; sleep 0.1; done
kiseki tenant create acme --ca /data/pki --out /etc/acme.json > /dev/null
mkdir /mnt/mnt/data
kiseki mount /mnt/data --data-addr localhost:9100 --credentials /etc/acme.json
echo "in a container" > /mnt/mnt/data/file
kiseki umount /mnt/data
kiseki mount /mnt/data --data-addr localhost:9100 --credentials /etc/acme.json
cat /mnt/mnt/data/file
kiseki umount /mnt/data
kill $node
wait $node
`;

test("container: a node and a mount run in a root directory that has the binary and its libraries", async () => {
  const tar = join(tempDirectory("container-"), "kiseki.tar");
  await runOk(join(CONTRIB, "container/root.sh"), [KISEKI, tar]);
  const namespaces = ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
  expect(await run("unshare", [...namespaces, "bash", "-c", IN_A_CONTAINER, "bash", tar], { timeoutMs: 100_000 })).toEqual({
    status: 0,
    stdout: "/mnt/data: flushed and unmounted\nin a container\n/mnt/data: flushed and unmounted\n",
    stderr: "",
  });
});
