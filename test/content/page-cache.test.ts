/**
 * Applications of one mount read what was written, whichever descriptors read and write (docs/reference/KERNELS.md). Each case runs with
 * this kernel's features, and again with the fallbacks for the oldest kernel. The virtual machines run them on real old kernels.
 */
import { describe, expect, test } from "bun:test";
import { existsSync, writeFileSync } from "node:fs";
import { OLDEST_KERNEL } from "#common/process/system/kernel-features.ts";
import { until } from "../support/deadline.ts";
import { IS_LONG } from "../support/long.ts";
import { TestMount } from "../support/mount/test-mount.ts";
import { HOOK_TIMEOUT_MS, PosixLab, py } from "../support/posix/posix.ts";
import { tempDirectory } from "../support/resources.ts";
import { runOk } from "../support/run.ts";

const ROUNDS = Number(process.env.KISEKI_TEST_PAGE_ROUNDS ?? (IS_LONG ? 1_500 : 600));
const FORMS = [
  ["this kernel", {}],
  ["the oldest kernel's fallbacks", { KISEKI_DEBUG_KERNEL: OLDEST_KERNEL }],
] as const;

const READ_AFTER_WRITE = py`
  for name, flags in [("WRONLY", os.O_WRONLY), ("RDWR", os.O_RDWR), ("WRONLY|APPEND", os.O_WRONLY | os.O_APPEND), ("RDWR|APPEND", os.O_RDWR | os.O_APPEND)]:
      for size in [4, 4096, 10_000]:
          put("f", pattern(size)); get("f"); with_fd("f", flags, lambda w: os.write(w, b"closed reader")); show(name, digest(get("f")))
          reader = os.open("f", os.O_RDONLY); writer = os.open("f", flags)
          for step in range(3):
              os.pread(reader, 10**6, 0); os.write(writer, pattern(3000, step)); show(name, digest(os.pread(reader, 10**6, 0)))
          os.close(reader); os.close(writer)
`;

for (const [form, env] of FORMS) {
  describe(form, () => {
    const lab = new PosixLab({ mount: { args: ["-o", "allow_other"], env } });

    lab.same("a reader with cached pages sees overwrites and appends", READ_AFTER_WRITE);

    for (const option of ["shared_mmap=none", "writeback_cache"]) {
      test(
        `the same with ${option}`,
        async () => {
          await using mount = await TestMount.mount(lab.node, { args: ["-o", option], tenant: option.replace(/[=_]/g, "-"), env });
          const lines = await lab.python(mount.path, READ_AFTER_WRITE);
          await mount.unmount();
          expect(lines).toEqual(await lab.python(lab.mount.path, READ_AFTER_WRITE));
        },
        2 * HOOK_TIMEOUT_MS,
      );
    }

    lab.prints(
      "a reader that follows a log never sees zeros in place of an append",
      py`
        for flags in [os.O_WRONLY, os.O_RDWR]:
            put("log"); line = b"x" * 99 + b"\n"; sys.stdout.flush(); child = os.fork()
            if child == 0:
                fd = os.open("log", flags | os.O_APPEND)
                for _ in range(${ROUNDS}): os.write(fd, line)
                os._exit(0)
            reader = os.open("log", os.O_RDONLY); seen = b""
            while len(seen) < ${ROUNDS} * len(line): seen += os.read(reader, 65536); os.pread(reader, 1, max(0, len(seen) - 1))
            os.waitpid(child, 0); show("as written", seen == line * ${ROUNDS})
      `,
      ["as written: True", "as written: True"],
    );

    lab.prints(
      "a concurrent reader does not keep the page that a write has replaced",
      py`
        for flags, rounds in [(os.O_RDWR, ${ROUNDS}), (os.O_RDWR | os.O_DIRECT, ${ROUNDS} // 5)]:
            put("f", bytes(8192)); sys.stdout.flush(); child = os.fork()
            if child == 0:
                fd = os.open("f", os.O_RDONLY)
                while True: os.pread(fd, 8192, 0); os.sched_yield()
            writer = os.open("f", flags); reader = os.open("f", os.O_RDONLY); block = mmap.mmap(-1, 4096); stale = 0
            for step in range(rounds):
                block[:] = b"%08d" % step * 512; os.pwrite(writer, block, 0); stale += os.pread(reader, 4096, 0) != block[:]
            os.kill(child, signal.SIGKILL); os.waitpid(child, 0); show("stale reads", stale)
      `,
      ["stale reads: 0", "stale reads: 0"],
    );

    lab.prints(
      "a mapping and pwrite change different bytes of one page concurrently, and both are kept",
      py`
        put("f", bytes(4096)); fd = os.open("f", os.O_RDWR); shared = mmap.mmap(fd, 4096); sys.stdout.flush(); child = os.fork()
        if child == 0:
            while shared[4095] == 0: shared[0] = (shared[0] + 1) % 256; os.sched_yield()
            os._exit(0)
        for at in range(1, 1001): os.pwrite(fd, b"w", at)
        shared[4095] = 1; os.waitpid(child, 0); shared.flush(); show("kept", get("f")[1:1001].count(b"w"))
      `,
      ["kept: 1000"],
    );

    lab.prints(
      "a reader and a mapping see the writes of a write-only descriptor that was opened before them",
      py`
        put("f", b"a" * 9000); get("f"); writer = os.open("f", os.O_WRONLY); os.pwrite(writer, b"first", 5000)
        want = bytearray(b"a" * 5000 + b"first" + b"a" * 3995); stale = 0
        reader = os.open("f", os.O_RDONLY); mapped = mmap.mmap(reader, 9000, prot=mmap.PROT_READ)
        for step in range(60):
            stale += os.pread(reader, 1 << 20, 0) != want or mapped[:] != want[:9000]
            at = len(want) if step % 3 == 0 else step * 131; data = b"%0300d" % step
            os.pwrite(writer, data, at); want[at:at + 300] = data
        show("stale reads", stale)
      `,
      ["stale reads: 0"],
    );

    lab.prints(
      "a dirty page of a later mapping does not undo the writes of a write-only descriptor",
      py`
        put("f", bytes(4096)); writer = os.open("f", os.O_WRONLY); shared = mmap.mmap(os.open("f", os.O_RDWR), 4096)
        sys.stdout.flush(); child = os.fork()
        if child == 0:
            while shared[4095] == 0: shared[0] = (shared[0] + 1) % 256; os.sched_yield()
            os._exit(0)
        for at in range(1, 101): shared[2000 + at] = ord("m"); os.pwrite(writer, b"w", at)
        shared[4095] = 1; os.waitpid(child, 0); shared.flush()
        show("written", get("f")[1:101].count(b"w")); show("mapped", get("f")[2001:2101].count(b"m"))
      `,
      ["written: 100", "mapped: 100"],
    );

    lab.same(
      "descriptors with O_APPEND or O_DIRECT can be mapped shared, and see the mapping's changes",
      py`
        for flags in [os.O_APPEND, os.O_DIRECT]:
            put("f", pattern(8192)); fd = os.open("f", os.O_RDWR | flags); shared = mmap.mmap(fd, 8192); block = mmap.mmap(-1, 4096)
            shared[10:15] = b"place"; os.preadv(fd, [block], 0); show("read", block[5:20])
            shared[5000:5005] = b"dirty"; block[:] = pattern(4096, 2); os.pwrite(fd, block, 0); show("mapped", digest(shared[:]))
            shared.close(); os.close(fd); show("file", digest(get("f")))
      `,
    );

    test.each([
      ["an O_DIRECT write", "os.pwrite(direct, block, 0)", "dd"],
      ["a punched hole", "fallocate(fd, 3, 0, 512)", "\\x00\\x00"],
      ["copy_file_range", "os.copy_file_range(source, fd, 512, 0, 0)", "ss"],
    ])(
      "a mapping's writeback does not undo %s that waits for the node, in the same page",
      async (_, change, changed) => {
        const lines = await lab.python(
          lab.mount.path,
          py`
            import threading
            node, mount = ${lab.node.pid}, ${lab.mount.pid}; threads = []
            def start(work):
                threads.append(threading.Thread(target=work)); threads[-1].start(); threads[-1].join(0.2)
            libc = ctypes.CDLL(None); block = mmap.mmap(-1, 512); block[:] = b"d" * 512
            put("raced", b"o" * 4096); put("other", b"o"); other = os.open("other", os.O_WRONLY)
            put("source", b"s" * 512); source = os.open("source", os.O_RDONLY)
            direct = os.open("raced", os.O_WRONLY | os.O_DIRECT); fd = os.open("raced", os.O_RDWR); os.fsync(fd)
            shared = mmap.mmap(fd, 4096); address = ctypes.addressof(ctypes.c_char.from_buffer(shared))
            os.write(other, b"n"); os.kill(node, signal.SIGSTOP)
            try:
                # With a request in flight, the mount serves the fault's READ before the change takes effect.
                start(lambda: os.fsync(other)); os.kill(mount, signal.SIGSTOP)
                start(lambda: ${change}); start(lambda: ctypes.memset(address + 4000, ord("m"), 1))
                os.kill(mount, signal.SIGCONT); threads[-1].join(0.2)
                start(lambda: libc.sync_file_range(fd, ctypes.c_int64(0), ctypes.c_int64(0), 7))
            finally: os.kill(mount, signal.SIGCONT); os.kill(node, signal.SIGCONT)
            for thread in threads: thread.join()
            shared.flush(); os.fsync(fd); data = get("raced"); show("bytes", data[:1] + data[511:513] + data[3999:4002])
          `,
        );
        expect(lines).toEqual([`bytes: b'${changed}oomo'`]);
      },
      2 * HOOK_TIMEOUT_MS,
    );

    test(
      "a mapping's writeback does not undo a hole in the same page while the hole's commit is in flight",
      async () => {
        // Without write-behind, each hole waits for the node.
        await using mount = await TestMount.mount(lab.node, { tenant: "holes", args: ["-o", "wsync"], env });
        const lines = await lab.python(
          mount.path,
          py`
            put("f", bytes(4096)); fd = os.open("f", os.O_RDWR); shared = mmap.mmap(fd, 4096); libc = ctypes.CDLL(None); sys.stdout.flush()
            child = os.fork(); undone = stores = 0
            if child == 0:
                for _ in range(${ROUNDS} // 10):
                    os.pwrite(fd, b"o" * 512, 0); os.fsync(fd); fallocate(fd, 3, 0, 512); undone += os.pread(fd, 512, 0) != bytes(512)
                show("undone holes", undone); sys.stdout.flush(); os._exit(0)
            while os.waitpid(child, os.WNOHANG)[0] == 0:
                shared[4000:4008] = (int.from_bytes(shared[4000:4008], "little") + 1).to_bytes(8, "little"); stores += 1
                libc.sync_file_range(fd, ctypes.c_int64(0), ctypes.c_int64(0), 2)
            shared.flush(); show("lost stores", stores - int.from_bytes(get("f")[4000:4008], "little"))
          `,
        );
        expect(lines).toEqual(["undone holes: 0", "lost stores: 0"]);
      },
      2 * HOOK_TIMEOUT_MS,
    );

    lab.prints(
      "copy_file_range into a part of a page discards no concurrent store of a mapping to its other bytes",
      py`
        put("source", b"s" * 8192); source = os.open("source", os.O_RDONLY)
        for at, length, counter in [(0, 512, 4000), (512, 3584, 0)]:
            put("f", bytes(4096)); fd = os.open("f", os.O_RDWR); shared = mmap.mmap(fd, 4096); sys.stdout.flush(); child = os.fork()
            if child == 0:
                for _ in range(${ROUNDS} // 5): os.copy_file_range(source, fd, length, 0, at)
                os._exit(0)
            stores = 0
            while os.waitpid(child, os.WNOHANG)[0] == 0:
                shared[counter:counter + 8] = (int.from_bytes(shared[counter:counter + 8], "little") + 1).to_bytes(8, "little"); stores += 1
            shared.flush(); data = get("f")
            show("lost stores", stores - int.from_bytes(data[counter:counter + 8], "little")); show("copied", data[at:at + length] == b"s" * length)
      `,
      ["lost stores: 0", "copied: True", "lost stores: 0", "copied: True"],
    );

    lab.same(
      "an append, a write and O_TRUNC by another user clear set-id bits",
      py`
        os.chmod(".", 0o777)
        for flags in [os.O_WRONLY | os.O_APPEND, os.O_RDWR, os.O_WRONLY | os.O_TRUNC]:
            put("f", b"text"); os.chmod("f", 0o6777)
            as_user(1234, 1234, lambda: with_fd("f", flags, lambda w: flags & os.O_TRUNC or os.write(w, b"more")))
            show("mode", oct(os.stat("f").st_mode))
      `,
      { shows: ["mode: 0o100777"] },
    );

    test(
      "another mount's mkdir leaves working directories, open files and mounts in the same directory alone",
      async () => {
        await using other = await TestMount.mount(lab.node, { env });
        const here = lab.mount.path;
        await runOk("mkdir", ["-p", `${here}/jobs/run7`, `${here}/jobs/scratch`]);
        const lines = await lab.python(
          `${here}/jobs/run7`,
          py`
            import subprocess
            put("../open"); fd = os.open("../open", os.O_RDONLY); subprocess.run(["mount", "-t", "tmpfs", "none", "../scratch"], check=True)
            try:
                put("../scratch/inside"); os.path.exists("../run8"); os.mkdir(${JSON.stringify(`${other.path}/jobs/run8`)})
                show("cwd", os.getcwd()); show("open", os.readlink(f"/proc/self/fd/{fd}"))
                show("mounted", os.listdir("../scratch")); show("new name", os.path.isdir("../run8"))
            finally: subprocess.run(["umount", "../scratch"], stderr=subprocess.DEVNULL)
          `,
        );
        await other.unmount();
        expect(lines).toEqual([`cwd: ${here}/jobs/run7`, `open: ${here}/jobs/open`, "mounted: ['inside']", "new name: True"]);
      },
      2 * HOOK_TIMEOUT_MS,
    );

    test(
      "appends of two mounts through read-write descriptors all stay whole, and both mounts read the same",
      async () => {
        await using other = await TestMount.mount(lab.node, { env });
        const lines = await lab.python(
          lab.mount.path,
          py`
            paths = ["both", ${JSON.stringify(`${other.path}/both`)}]; put("both"); fds = [os.open(path, os.O_RDWR | os.O_APPEND) for path in paths]
            records = [pattern(3000, step) for step in range(40)]
            for step, record in enumerate(records):
                fd = fds[step % 2]; os.pread(fd, 100, 0); os.write(fd, record); os.fsync(fd)
            show("as written", [os.pread(fd, 10**6, 0) == b"".join(records) for fd in fds])
          `,
        );
        await other.unmount();
        expect(lines).toEqual(["as written: [True, True]"]);
      },
      2 * HOOK_TIMEOUT_MS,
    );
  });
}

describe("after a reconnect", () => {
  const lab = new PosixLab();

  test(
    "an open descriptor sees a change whose recall was lost with the connection",
    async () => {
      const signals = tempDirectory("signals-");
      const reading = lab.python(
        lab.mount.path,
        py`
          put("f", b"old"); fd = os.open("f", os.O_RDONLY); os.fsync(fd); show("before", os.pread(fd, 3, 0)); put(${JSON.stringify(`${signals}/cached`)})
          while not os.path.exists(${JSON.stringify(`${signals}/changed`)}): time.sleep(0.05)
          end = time.monotonic() + 30
          while os.pread(fd, 3, 0) != b"new" and time.monotonic() < end: time.sleep(0.05)
          show("after", os.pread(fd, 3, 0))
        `,
        3 * HOOK_TIMEOUT_MS,
      );
      await until(() => existsSync(`${signals}/cached`), "the page to be cached", HOOK_TIMEOUT_MS);
      lab.mount.freeze();
      try {
        await lab.node.restart("SIGKILL");
        await using other = await TestMount.mount(lab.node);
        await lab.python(other.path, `with_fd("f", os.O_WRONLY, lambda w: (os.write(w, b"new"), os.fsync(w)))`);
        await other.unmount();
      } finally {
        lab.mount.resume();
        writeFileSync(`${signals}/changed`, "");
      }
      expect(await reading).toEqual(["before: b'old'", "after: b'new'"]);
    },
    4 * HOOK_TIMEOUT_MS,
  );
});
