/** Locks that end with a file's last close, which returns before the mount hears of it. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { DelayRelay } from "../support/node/delay-relay.ts";
import { Locker } from "../support/posix/locker.ts";
import { py } from "../support/posix/posix.ts";

let near: TestMount;
/** The holder. Its unlocks take longer to reach the node than the other mount's requests. */
let far: TestMount;
beforeAll(async () => {
  const node = await TestNode.start();
  const relay = await DelayRelay.open(node.addr);
  const distant = { addr: relay.addr, credentials: (tenant: string) => node.credentials(tenant) };
  [near, far] = await Promise.all([TestMount.mount(node), TestMount.mount(distant, { args: ["-o", "cache_l1_max=16M,cache_l2_max=0"] })]);
  relay.roundTripMs = 20;
});
afterAll(cleanUp);

const LOCKS = py`
  import fcntl, mmap, os, struct, sys, threading
  near, far = sys.argv[1:]
  WHOLE = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0)
  def flock(fd): fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
  def ofd(fd): fcntl.fcntl(fd, fcntl.F_OFD_SETLK, WHOLE)
  def getlk(fd):
      if struct.unpack("hhqqi4x", fcntl.fcntl(fd, fcntl.F_GETLK, WHOLE))[0] != fcntl.F_UNLCK: raise BlockingIOError
  def opened(path): return os.open(path, os.O_RDWR | os.O_CREAT)
  def attempt(lock, fd):
      try: lock(fd); print("free")
      except BlockingIOError: print("busy")
`;

let files = 0;

/** Runs a script with the paths of a new file on both mounts, and returns the results of its attempts. */
async function attempts(script: string): Promise<string[]> {
  const name = `file-${files++}`;
  return (await runOk("python3", ["-c", `${LOCKS}\n${script}`, join(near.path, name), join(far.path, name)])).trim().split("\n");
}

test.each([
  ["flock", "flock"],
  ["ofd", "ofd"],
  ["ofd", "getlk"],
])("[LOCK-1] a lock (%s) holds until the last close or the exit, and no longer (%s)", async (held, wanted) => {
  const script = py`
    other, fd = opened(near), opened(far)
    ${held}(fd); os.close(os.dup(fd)); attempt(${wanted}, other)
    os.close(fd); attempt(${wanted}, other)
    os.close(other); other = opened(near)
    if os.fork() == 0: ${held}(opened(far)); os._exit(0)
    assert os.wait()[1] == 0
    attempt(${wanted}, other)
  `;
  expect(await attempts(script)).toEqual(["busy", "free", "free"]);
});

test.each(["near", "far"])("[LOCK-1] read-ahead in flight does not prolong the lock of a closed file, on the %s mount", async (mount) => {
  const script = py`
    with open(near, "wb") as f: f.write(os.urandom(2 << 20)); os.fsync(f)
    fd, other = os.open(far, os.O_RDONLY), os.open(${mount}, os.O_RDONLY)
    flock(fd); attempt(flock, other)
    os.posix_fadvise(fd, 0, 2 << 20, os.POSIX_FADV_WILLNEED)
    os.close(fd); attempt(flock, other)
  `;
  expect(await attempts(script)).toEqual(["busy", "free"]);
});

test("[LOCK-1] writes that fill the kernel's background queue do not prolong the lock of a closed file", async () => {
  const script = py`
    bulk = os.open(far + ".bulk", os.O_WRONLY | os.O_CREAT | os.O_DIRECT)
    writer = threading.Thread(target=os.write, args=(bulk, mmap.mmap(-1, 48 << 20)))
    handles = [opened(far) for _ in range(200)]
    writer.start()
    for fd in handles: attempt(flock, fd); os.close(fd)
    writer.join()
  `;
  expect(new Set(await attempts(script))).toEqual(new Set(["free"]));
});

test("[LOCK-1] a non-blocking lock does not wait until a frozen holder loses its lock", async () => {
  const [holder, other] = [new Locker(), new Locker()];
  expect(await holder.all(`open f ${far.path}/frozen O_RDWR`, "flock f ex")).toEqual(["ok", "ok"]);
  expect(await other.all(`open f ${near.path}/frozen O_RDWR`, "flock f ex")).toEqual(["ok", "EAGAIN"]);
  far.freeze();
  const refusals = await other.all("flock f ex", "flock f sh", "flock f ex");
  far.resume();
  expect(refusals).toEqual(["EAGAIN", "EAGAIN", "EAGAIN"]);
  for (const locker of [holder, other]) expect(await locker.end()).toBe("");
});
