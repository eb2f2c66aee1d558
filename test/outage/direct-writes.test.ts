/** Large O_DIRECT writes that fail or cannot finish. The kernel sends their parts at once, and handles neither signals nor other mounts. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { py } from "../support/posix/posix.ts";

let node: TestNode;
let here: TestMount;
let there: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  [here, there] = [await TestMount.mount(node, { args: ["-o", "hard"] }), await TestMount.mount(node)];
});
afterAll(cleanUp);

const PRELUDE = py`
  import ctypes, errno, mmap, os, signal, sys, time
  here, there, MIB = *sys.argv[1:], 1 << 20
  fd = os.open(here, os.O_WRONLY | os.O_CREAT | os.O_DIRECT)
  def write(size, at):
      memory = mmap.mmap(-1, size); memory[:] = os.urandom(size)
      try: return os.pwrite(fd, memory, at)
      except OSError as error: return errno.errorcode[error.errno]
`;

async function python(name: string, script: string): Promise<string> {
  return (await runOk("python3", ["-c", `${PRELUDE}\n${script}`, `${here.path}/${name}`, `${there.path}/${name}`])).trim();
}

const limit = (bytes: string) =>
  runOk(KISEKI, ["tenant", "limit", "t", "--bytes", bytes, "--data-addr", node.addr, "--ca", `${node.dataDir}/pki`]);

test("[WRITE-7] an extending write over the quota is undone, but never another mount's write with it", async () => {
  await limit("16M");
  const shared = py`
    write(4096, 0)
    other = os.open(there, os.O_WRONLY); os.pwrite(other, b"theirs", 8192); os.close(other)
    print(write(24 * MIB, MIB), open(there, "rb").read(8198)[8192:], open(here, "rb").read(8198)[8192:])
    os.ftruncate(fd, 1); print(os.stat(there).st_size)
  `;
  expect(await python("shared", shared)).toBe("EDQUOT b'theirs' b'theirs'\n1");
  await limit("32M");
  expect(await python("own", "print(write(4096, 0), write(40 * MIB, 4096), os.stat(there).st_size)")).toBe("4096 EDQUOT 4096");
  await limit("none");
});

test("[WRITE-7] an extending write from a bad address does not undo another mount's write", async () => {
  const script = py`
    write(4096, 0)
    other = os.open(there, os.O_WRONLY); os.pwrite(other, b"theirs", 8192); os.close(other)
    ctypes.CDLL(None, use_errno=True).pwrite(fd, *map(ctypes.c_long, [4096, 4096, MIB]))
    print(errno.errorcode[ctypes.get_errno()], open(there, "rb").read()[8192:])
  `;
  expect(await python("fault", script)).toBe("EFAULT b'theirs'");
});

test("[DIFF-10] SIGKILL and a handled SIGTERM end a write that waits for a frozen node", async () => {
  const script = py`
    def start(signum):
        global fd
        fd = descriptors[signum]; reader, writer = os.pipe(); child = os.fork()
        if child == 0:
            os.write(writer, str(write(4 * MIB, 0)).encode()); os.kill(os.getpid(), signal.SIGKILL)
        os.close(writer)
        while "fuse_direct_IO" not in open(f"/proc/{child}/wchan").read(): time.sleep(0.01)
        os.kill(child, signum); return reader
    signal.signal(signal.SIGTERM, lambda *_: None)
    descriptors = {signal.SIGKILL: fd, signal.SIGTERM: os.open(here + "2", os.O_WRONLY | os.O_CREAT | os.O_DIRECT)}
    os.kill(${node.pid}, signal.SIGSTOP)
    try: print([os.read(reader, 100) for reader in list(map(start, descriptors))])
    finally: os.kill(${node.pid}, signal.SIGCONT)
  `;
  expect(await python("signalled", script)).toBe("[b'', b'EIO']");
});
