/** While the node does not respond, a client serves the data that it has leases on. Calls that need the node wait. */
import { expect, test } from "bun:test";
import { PosixLab, py } from "../support/posix/posix.ts";

const lab = new PosixLab();

test("[WRITE-7, SHARE-6] leased data is read without the node until the lease expires; an O_DIRECT read asks the node", async () => {
  const lines = await lab.python(
    lab.mount.path,
    py`
      signal.signal(signal.SIGALRM, lambda *_: None)
      data = pattern(1_000_000); put("f", data); cached = os.open("f", os.O_RDWR); os.pread(cached, 4096, 0)
      # Only reads that bypass the page cache can be interrupted, as those of an appending descriptor do.
      fd = os.open("f", os.O_RDWR | os.O_APPEND); direct = os.open("f", os.O_RDONLY | os.O_DIRECT)
      memory = aligned(4096); address = ctypes.addressof(ctypes.c_char.from_buffer(memory.obj))
      def read(fd, patience):
          signal.setitimer(signal.ITIMER_REAL, patience)
          try:
              check(libc.pread(fd, ctypes.c_void_p(address), ctypes.c_size_t(4096), ctypes.c_int64(0)))
              return bytes(memory) == data[:4096]
          finally: signal.setitimer(signal.ITIMER_REAL, 0)
      read(fd, 5); read(direct, 5); st("f")
      os.kill(${lab.node.pid}, signal.SIGSTOP)
      try:
          do("under the lease", read, fd, 2); show("attributes", st("f")); do("O_DIRECT", read, direct, 1)
          time.sleep(5); do("after the lease", read, fd, 1)
          import threading; reader = threading.Thread(target=os.pread, args=(cached, 4096, 0)); reader.start(); reader.join(1)
          show("a writer's cached page waits too", reader.is_alive())
      finally: os.kill(${lab.node.pid}, signal.SIGCONT)
      do("when it answers again", read, fd, 10); do("O_DIRECT", read, direct, 10)
    `,
  );
  expect(lines).toEqual([
    "under the lease: True",
    "attributes: file, 0644, nlink 1, 0:0, size 1000000",
    "O_DIRECT: EINTR",
    "after the lease: EINTR",
    "a writer's cached page waits too: True",
    "when it answers again: True",
    "O_DIRECT: True",
  ]);
});
