/** /dev/fd/N as the mountpoint. apptainer.long.test.ts runs the recipe with Apptainer itself. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cleanUp, TestNode } from "../support/harness.ts";
import { logIn } from "./login.ts";

/**
 * `fusemount DIRECTORY OPTION...` does as Apptainer's --fusemount: it mounts /dev/fuse without default_permissions, and starts the driver
 * with that descriptor as number 3.
 */
const FUSEMOUNT = `
  fusemount() {
    local directory=$1; shift; mkdir -p $directory; exec 3<> /dev/fuse
    mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 fuse $directory
    kiseki mount --data-addr $NODE --tenant acme --log-level error /dev/fd/3 "$@" &
    exec 3<&-
  }`;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

function inContainer(script: string): ReturnType<typeof logIn> {
  return logIn(node, `cat > job.sh <<'END'\n${FUSEMOUNT}\n${script}\nEND\nunshare -Urm bash -e job.sh`);
}

test("[CONTAINER-4] a mount on a passed device outlasts a crash, and flushes at an unmount or SIGTERM; another is not affected", async () => {
  const script = `
    fusemount one -f; one=$!; echo first > one/a; fusemount two -f; two=$!; cat two/a
    until [ "$(kiseki status | grep -c '^/dev/fd/3:')" = 2 ]; do sleep 0.1; done
    until pid=$(pgrep -P $one -f mount-process) && grep -q mount-keeper /proc/$one/cmdline; do sleep 0.1; done
    kill -KILL $pid
    echo second > one/b; umount one; wait $one
    kiseki mount --replace --all
    echo third > two/c; kill $two; wait $two
    fusemount three; wait $!; cat three/b three/c; umount three`;
  expect(await inContainer(script)).toEqual({
    status: 0,
    stderr: "",
    stdout: "first\nkiseki: no running mount to upgrade\nsecond\nthird\n",
  });
});

test("[CONTAINER-4] after signals to all processes of a job, the mount stays until the job has ended", async () => {
  const script = `
    for signal in TERM INT USR2; do
      fusemount $signal -f; supervisor=$!; ls $signal > /dev/null
      until pid=$(pgrep -P $supervisor -f mount-process) && grep -q mount-keeper /proc/$supervisor/cmdline &&
        (( 0x$(awk '/^SigCgt/ { print $2 }' /proc/$supervisor/status) >> ($(kill -l XCPU) - 1) & 1 )); do sleep 0.1; done
      (for each in $signal QUIT $signal; do kill -$each $supervisor $pid; sleep 2; done; echo $signal > $signal/checkpoint-$signal) &
    done
    wait; fusemount later -f; cat later/checkpoint-*; umount later; wait`;
  expect(await inContainer(script)).toEqual({ status: 0, stderr: "", stdout: "INT\nTERM\nUSR2\n" });
});

test("[CONTAINER-4] permissions and ro hold, although the device was mounted without them", async () => {
  const script = `
    fusemount rw -f; install -m 0 /dev/null rw/closed
    setpriv --bounding-set=-dac_override,-dac_read_search cat rw/closed 2>&1 || true
    fusemount ro -f -o ro; touch ro/new 2>&1 || true; (: >> ro/closed) 2>&1 || true
    umount rw ro; wait`;
  const { stdout, ...rest } = await inContainer(script);
  expect(rest).toEqual({ status: 0, stderr: "" });
  expect(stdout.match(/[^:]*\n/g)).toEqual([" Permission denied\n", " Read-only file system\n", " Read-only file system\n"]);
});

test("[CONTAINER-4] any other descriptor is refused", async () => {
  const script = `
    try() { kiseki mount --data-addr $NODE --tenant acme /dev/fd/99 -f 2>&1 | cut -d ';' -f 1; }
    try; try 99< /dev/null; try 99<> /dev/fuse`;
  expect((await logIn(node, script)).stdout).toBe(
    ["not an open file descriptor", "not a descriptor of /dev/fuse", "this descriptor of /dev/fuse is not mounted"]
      .map((why) => `kiseki: /dev/fd/99: ${why}\n`)
      .join(""),
  );
});
