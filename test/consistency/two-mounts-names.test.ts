/** Names on two mounts: once a change returns on one mount, the other sees it, regardless of its kernel's caches. */
import { beforeAll, expect, test } from "bun:test";
import { until } from "../support/deadline.ts";
import { TestMount } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { requestsDuring } from "../support/mount/request-counts.ts";
import { HOOK_TIMEOUT_MS, PosixLab, py } from "../support/posix/posix.ts";

/** Long enough that no cache entry expires during a test. */
const LONG = { args: ["-o", "allow_other,entry_timeout=60,attr_timeout=60"] };
const [ROUNDS_IN_TURN, CONCURRENT_ROUNDS] = IS_LONG ? [20, 60] : [8, 25];

const lab = new PosixLab({ mount: LONG });
let other: TestMount;
beforeAll(async () => {
  other = await TestMount.mount(lab.node, LONG);
}, HOOK_TIMEOUT_MS);

let count = 0;
/** Defines a test whose snippet gets one empty directory through both mounts, as A and B. */
function together(name: string, snippet: string, lines: readonly string[]): void {
  test(name, async () => {
    const directory = `names-${count++}`;
    await lab.python(lab.mount.path, `os.mkdir("${directory}")`);
    const where = py`
        A, B = "${lab.mount.path}/${directory}", "${other.path}/${directory}"
        def kind(path):
            """What a name leads to, looked up twice, so that the kernel has it."""
            for _ in range(2):
                try: found = os.lstat(path).st_ino
                except FileNotFoundError: found = None
            return found
      `;
    expect(await lab.python("/", `${where}\n${snippet}`)).toEqual([...lines]);
  }, 120_000);
}

together(
  "[BUFFER-3, SHARE-2] the other mount sees each change of a name once the call returns, although its kernel had cached the old state",
  py`
    wrong = []
    def step(what, change, *names):
        """The change is made on one mount; names are looked up on the other before and after."""
        for name in names: kind(f"{two}/{name}")
        change()
        for name in names:
            if kind(f"{two}/{name}") != kind(f"{one}/{name}"): wrong.append((i, what, name))
    for i in range(${ROUNDS_IN_TURN}):
        one, two = (A, B) if i % 2 == 0 else (B, A)
        step("create", lambda: put(f"{one}/f"), "f")
        step("mkdir", lambda: os.mkdir(f"{one}/d"), "d")
        step("in it", lambda: put(f"{one}/d/in"), "d/in")
        step("symlink", lambda: os.symlink("f", f"{one}/s"), "s")
        step("link", lambda: os.link(f"{one}/f", f"{one}/l"), "l", "f")
        step("rename", lambda: os.rename(f"{one}/f", f"{one}/g"), "f", "g", "l")
        step("replace", lambda: os.rename(f"{one}/s", f"{one}/g"), "s", "g")
        step("into", lambda: os.rename(f"{one}/l", f"{one}/d/l"), "l", "d/l")
        step("rename a directory", lambda: os.rename(f"{one}/d", f"{one}/e"), "d", "e", "d/in", "e/in", "e/l")
        step("unlink", lambda: os.unlink(f"{one}/e/in"), "e/in")
        step("unlink", lambda: os.unlink(f"{one}/e/l"), "e/l")
        step("rmdir", lambda: os.rmdir(f"{one}/e"), "e")
        step("unlink", lambda: os.unlink(f"{one}/g"), "g")
    show("wrong", wrong); show("left", os.listdir(A) + os.listdir(B))
  `,
  ["wrong: []", "left: []"],
);

together(
  "[BUFFER-3, SHARE-2] names stay coherent while both mounts change one directory, and no call fails",
  py`
    def worker(me):
        one, two = (A, B) if me % 2 == 0 else (B, A); wrong = []
        def check(what, name, there):
            if os.path.lexists(f"{two}/{name}") != there: wrong.append((me, i, what, there))
        for i in range(${CONCURRENT_ROUNDS}):
            a, b, d = f"{me}.a", f"{me}.b", f"{me}.d"
            check("before", a, False); put(f"{one}/{a}"); check("create", a, True)
            os.rename(f"{one}/{a}", f"{one}/{b}"); check("rename", a, False); check("rename", b, True)
            os.mkdir(f"{one}/{d}"); check("mkdir", d, True)
            if i % 10 == 0: os.chmod(one, 0o755 + i % 20 // 10); os.utime(one)
            os.rename(f"{one}/{b}", f"{one}/{d}/{b}"); check("into", b, False); check("into", f"{d}/{b}", True)
            os.unlink(f"{one}/{d}/{b}"); check("unlink", f"{d}/{b}", False)
            os.rmdir(f"{one}/{d}"); check("rmdir", d, False)
        return wrong
    children = []; sys.stdout.flush()
    for me in range(4):
        child = os.fork()
        if child == 0:
            try: result = worker(me)
            except BaseException as error: result = f"{error!r}"
            if result != []: show(f"worker {me}", result)
            sys.stdout.flush(); os._exit(0)
        children.append(child)
    for child in children: os.waitpid(child, 0)
    show("left", os.listdir(A) + os.listdir(B))
  `,
  ["left: []"],
);

together(
  "[SHARE-22] a listing has each name once that a rename on either mount replaces meanwhile",
  py`
    names = [f"rank-{i}" for i in range(600)]
    os.mkdir(f"{A}/out")
    for name in names: os.mknod(f"{A}/out/{name}")
    for top in (A, B):
        # The C library reads 32 KiB at a time, so this does not reach the end.
        for i in range(200): os.mknod(f"{top}/out/{i:0200}")
        listing = os.scandir(f"{A}/out"); seen = [next(listing).name]
        for name in names[::10]: os.mknod(f"{top}/next"); os.rename(f"{top}/next", f"{top}/out/{name}")
        os.listdir(f"{A}/out")
        seen += [entry.name for entry in listing]
        show("complete", sorted(name for name in seen if name.startswith("rank")) == sorted(names))
        for i in range(200): os.unlink(f"{top}/out/{i:0200}")
  `,
  ["complete: True", "complete: True"],
);

test("[SHARE-20] the kernel caches an absent name after this mount's change of the directory, and not after another mount's", async () => {
  const probe = (top: string): Promise<string[]> => lab.python(`${top}/absent`, `for _ in range(50): os.path.exists("config")`);
  const lookups = async (top: string): Promise<number> => (await requestsDuring(top, () => probe(top))).lookup ?? 0;
  await lab.python(lab.mount.path, `os.mkdir("absent")`);
  expect(await lookups(lab.mount.path)).toBeLessThan(10);
  await lab.python(lab.mount.path, `put("absent/f")`);
  expect(await lookups(lab.mount.path)).toBeLessThan(10);
  await until(async () => {
    await lab.python(lab.mount.path, `put("absent/g"); os.unlink("absent/g")`);
    return (await lookups(other.path)) >= 50;
  }, "a lookup for each probe");
});

test("the kernel caches the names of an unchanged directory, and resolves them without the client", async () => {
  const { pid, path } = other;
  await lab.python(lab.mount.path, `os.mkdir("still"); put("still/f")`);
  const lines = await lab.python(
    "/",
    py`
      directory = "${path}/still"
      # Changes of the directory above are over for the mount when it keeps names again.
      deadline = time.monotonic() + 30
      while True:
          for name in ["f", "missing"]: os.path.lexists(f"{directory}/{name}")
          os.kill(${pid}, signal.SIGSTOP)
          child = os.fork()
          if child == 0:
              for name in ["f", "missing"]: os.path.lexists(f"{directory}/{name}")
              os._exit(0)
          try:
              done = 0
              end = time.monotonic() + 0.5
              while done == 0 and time.monotonic() < end: done = os.waitpid(child, os.WNOHANG)[0]; time.sleep(0.01)
          finally: os.kill(${pid}, signal.SIGCONT)
          if done == 0: os.waitpid(child, 0)
          if done != 0 or time.monotonic() > deadline: break
          time.sleep(0.2)
      show("found", done != 0)
    `,
  );
  expect(lines).toEqual(["found: True"]);
});
