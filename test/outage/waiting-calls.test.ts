/** Calls while the storage node is unreachable: how long they wait, and which signals end them. Each change has exactly one outcome. */
import { afterAll, expect, test } from "bun:test";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { DISCONNECT_SECONDS, nodeWithPolicy, untilDisconnected } from "../support/mount/outage.ts";
import { py } from "../support/posix/posix.ts";

afterAll(cleanUp);

const PRELUDE = py`
  import ctypes, errno, fcntl, json, os, signal, sys, time
  libc = ctypes.CDLL(None, use_errno=True)
  def outcome(result): return "ok" if result >= 0 else errno.errorcode[ctypes.get_errno()]
  def pause(): print("paused", flush=True); sys.stdin.readline()
  def start(call, signum=None):
      """Makes the call in a child that handles signum and gets it. Returns a function that waits for the outcome."""
      reader, writer = os.pipe(); child = os.fork()
      if child == 0:
          if signum not in (None, signal.SIGKILL): signal.signal(signum, lambda *_: None)
          os.write(writer, b"."); os.write(writer, outcome(call()).encode())
          # An ordinary exit would wait for the node, to flush the files that the child has inherited.
          os.kill(os.getpid(), signal.SIGKILL)
      os.close(writer); os.read(reader, 1)
      if signum is not None:
          while open(f"/proc/{child}/stat").read().split()[2] == "R": time.sleep(0.01)
          os.kill(child, signum)
      def end():
          said = os.read(reader, 100).decode(); os.waitpid(child, 0); return said or "killed"
      return end
  def report(started): print(json.dumps({name: end() for name, end in started.items()}), flush=True)
`;

function python(mount: TestMount, source: string): Dialog {
  return new Dialog("python3", ["-c", `${PRELUDE}\nos.chdir(${JSON.stringify(mount.path)})\n${source}`]);
}

async function reported(dialog: Dialog): Promise<unknown> {
  return JSON.parse((await dialog.line()) ?? "null");
}

/** The lines of a shell script's output on a new mount. */
async function seenElsewhere(node: TestNode, script: string): Promise<string[]> {
  const other = await TestMount.mount(node);
  const lines = (await runOk("sh", ["-ec", script], { cwd: other.path })).trimEnd().split("\n");
  await other.unmount();
  return lines;
}

test("[ATOMIC-7] soft: a change that was sent to a frozen node fails with EIO after timeo, and is applied once", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node, { args: ["-o", "soft,timeo=1,wsync"] });
  const script = "mkdir m x l t; echo a > x/a; echo b > x/b; echo f > l/f; echo 123456 > t/f; echo one > log";
  await runOk("sh", ["-ec", script], { cwd: mount.path });
  const program = python(
    mount,
    py`
      log, cut = os.open("log", os.O_WRONLY | os.O_APPEND), os.open("t/f", os.O_RDWR)
      for directory in "mxl": [os.stat(f"{directory}/{name}") for name in os.listdir(directory)]
      os.write(log, b"two\n"); pause()
      report({
          "append": start(lambda: libc.fsync(log)),
          "mkdir": start(lambda: libc.mkdir(b"m/new", 0o755)),
          "exchange": start(lambda: libc.renameat2(-100, b"x/a", -100, b"x/b", 2)),
          "link": start(lambda: libc.link(b"l/f", b"l/g")),
          "truncate": start(lambda: libc.ftruncate(cut, ctypes.c_int64(1))),
      })
      later = start(lambda: libc.pwrite(cut, b"23\n", 3, ctypes.c_int64(1))); pause()
      if later() != "ok": os.pwrite(cut, b"23\n", 1)
      os.write(log, b"three\n"); os.fsync(log); os.close(log); os.close(cut)
    `,
  );
  expect(await program.line()).toBe("paused");
  node.freeze();
  program.say("go");
  expect(await reported(program)).toEqual({ append: "EIO", mkdir: "EIO", exchange: "EIO", link: "EIO", truncate: "EIO" });
  expect(await program.line()).toBe("paused");
  node.resume();
  program.say("go");
  await program.end();
  const look = "cat log x/a x/b t/f; ls m; stat -c %h m l/f";
  const expected = ["one", "two", "three", "b", "a", "123", "new", "3", "2"];
  expect(await seenElsewhere(node, look)).toEqual(expected);
  expect((await runOk("sh", ["-ec", look], { cwd: mount.path })).trimEnd().split("\n")).toEqual(expected);
  await mount.unmount();
});

test("[DIFF-4, DIFF-9] a signal ends a call that waits for a dead node, and the call has no effect", async () => {
  const node = await TestNode.start();
  const first = await TestMount.mount(node);
  await runOk("sh", ["-ec", "mkdir m u k s cold; touch u/f mode locked; head -c 3000000 /dev/zero > big"], { cwd: first.path });
  await first.unmount();
  const mount = await TestMount.mount(node, { args: ["-o", "hard,wsync"] });
  const program = python(
    mount,
    py`
      log, locked, big = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND), os.open("locked", os.O_RDWR), os.open("big", os.O_RDONLY | os.O_DIRECT)
      for directory in "muks": [os.stat(f"{directory}/{name}") for name in os.listdir(directory)]
      os.stat("mode"); os.stat("cold"); os.write(log, b"one\n"); pause()
      ALRM = signal.SIGALRM
      waiting = {"SIGCHLD": start(lambda: libc.mkdir(b"s/new", 0o755), signal.SIGCHLD)}
      started = {
          "mkdir": start(lambda: libc.mkdir(b"m/new", 0o755), ALRM),
          "unlink": start(lambda: libc.unlink(b"u/f"), signal.SIGINT),
          "chmod": start(lambda: libc.chmod(b"mode", 0o600), ALRM),
          "lookup": start(lambda: libc.access(b"cold/name", 0), ALRM),
          "read": start(lambda: libc.pread(big, ctypes.create_string_buffer(4096), 4096, ctypes.c_int64(1 << 21)), ALRM),
          "flock": start(lambda: libc.flock(locked, fcntl.LOCK_EX), ALRM),
          "fsync": start(lambda: libc.fsync(log), ALRM),
          "SIGKILL": start(lambda: libc.mkdir(b"k/new", 0o755), signal.SIGKILL),
      }
      report(started); pause(); report(waiting)
      os.fsync(log); pause()
    `,
  );
  expect(await program.line()).toBe("paused");
  await node.kill();
  await untilDisconnected(mount);
  program.say("go");
  const interrupted = Object.fromEntries("mkdir unlink chmod lookup read flock fsync".split(" ").map((name) => [name, "EINTR"]));
  expect(await reported(program)).toEqual({ ...interrupted, SIGKILL: "killed" });
  expect(await program.line()).toBe("paused");
  await node.restart();
  program.say("go");
  expect(await reported(program)).toEqual({ SIGCHLD: "ok" });
  expect(await program.line()).toBe("paused");
  const look = "find m u k s -mindepth 1; stat -c %a mode; cat log; flock -n locked echo free";
  expect(await seenElsewhere(node, look)).toEqual(["u/f", "s/new", "644", "one", "free"]);
  await program.end();
  await mount.unmount();
});

test("[SHARE-6] calls fail after max_disconnect_seconds; with hard they keep waiting, and succeed when the node is back", async () => {
  const node = await nodeWithPolicy(`max_disconnect_seconds=${DISCONNECT_SECONDS}`);
  const [plain, hard] = [await TestMount.mount(node), await TestMount.mount(node, { args: ["-o", "hard"] })];
  // Each mount creates the other's directory. In its own it could have an exclusive lease, and then needs no node for a mkdir.
  await runOk("sh", ["-ec", "mkdir plain; sync ."], { cwd: hard.path });
  await runOk("sh", ["-ec", "mkdir hard; head -c 3000000 /dev/zero > big; sync big"], { cwd: plain.path });
  const programs = [plain, hard].map((mount, i) =>
    python(
      mount,
      py`
        big, log = os.open("big", os.O_RDONLY | os.O_DIRECT), os.open("log${i}", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        os.fsync(log); os.write(log, b"x" * 100_000); pause()
        report({
            "mkdir": start(lambda: libc.mkdir(b"${i === 0 ? "plain" : "hard"}/new", 0o755)),
            "read": start(lambda: libc.pread(big, ctypes.create_string_buffer(4096), 4096, ctypes.c_int64(1 << 21))),
            "flock": start(lambda: libc.flock(log, fcntl.LOCK_EX)),
            "fsync": start(lambda: libc.fsync(log)),
        })
        pause(); os.fsync(log)
      `,
    ),
  ) as [Dialog, Dialog];
  for (const program of programs) expect(await program.line()).toBe("paused");
  await node.kill();
  for (const mount of [plain, hard]) await untilDisconnected(mount);
  for (const program of programs) program.say("go");
  expect(await reported(programs[0])).toEqual({ mkdir: "EIO", read: "EIO", flock: "EIO", fsync: "EIO" });
  await until(() => hard.log().includes("caches are wiped"));
  await node.restart();
  expect(await reported(programs[1])).toEqual({ mkdir: "ok", read: "ok", flock: "ok", fsync: "ok" });
  await until(() => plain.log().includes("responds again"));
  for (const program of programs) {
    program.say("go");
    await program.end();
  }
  expect(await seenElsewhere(node, "find plain hard -mindepth 1; stat -c %s log0 log1")).toEqual(["hard/new", "100000", "100000"]);
  for (const mount of [plain, hard]) await mount.unmount();
});

test("[SHARE-6, OUTAGE-2] hard: the directories that waiting calls have locked do not hold up a wipe", async () => {
  const node = await nodeWithPolicy(`max_disconnect_seconds=${DISCONNECT_SECONDS}`);
  await seenElsewhere(node, "for d in from to cold; do mkdir $d; touch $d/f; done");
  const mount = await TestMount.mount(node, { args: ["-o", "hard,wsync"] });
  const program = python(
    mount,
    py`
      for directory in "from", "to", "cold": os.stat(f"{directory}/f")
      pause()
      waiting = {
          "rename": start(lambda: libc.rename(b"from/f", b"to/f")),
          "chmod": start(lambda: libc.chmod(b"cold", 0o700)),
      }
      pause(); report(waiting)
    `,
  );
  expect(await program.line()).toBe("paused");
  await node.kill();
  await untilDisconnected(mount);
  program.say("go");
  expect(await program.line()).toBe("paused");
  await until(() => mount.log().includes("caches are wiped"));
  expect(mount.log()).not.toContain("the kernel does not take notifications");
  await node.restart();
  program.say("go");
  expect(await reported(program)).toEqual({ rename: "ok", chmod: "ok" });
  await program.end();
  expect(await seenElsewhere(node, "find from to -mindepth 1; stat -c %a cold")).toEqual(["to/f", "700"]);
  await mount.unmount();
});

test("[SHARE-6] hard: a writer that is killed during an outage exits, and umount works", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node, { args: ["-o", "hard,wsync"] });
  const program = python(
    mount,
    py`
      log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND); os.write(log, b"one\n"); pause()
      signal.alarm(1); os.fsync(log)
    `,
  );
  expect(await program.line()).toBe("paused");
  node.freeze();
  program.say("go");
  expect(await program.line()).toBeNull();
  await until(async () => (await run("umount", [mount.path])).status === 0, "umount to succeed");
  node.resume();
  await until(() => !mount.isRunning);
  expect(await seenElsewhere(node, "cat log")).toEqual(["one"]);
});
