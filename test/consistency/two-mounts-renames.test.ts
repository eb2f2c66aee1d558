/** Renames of a name that another mount has just renamed (src/client/fuse/ops/rename-race.ts and moved-directories.ts). */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { cleanUp, TestMount } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { JobMounts } from "../support/mount/kinds.ts";
import { activityOf } from "../support/mount/request-counts.ts";
import { HOOK_TIMEOUT_MS, PosixLab, py } from "../support/posix/posix.ts";

const JOBS = IS_LONG ? 400 : 20;
const lab = new PosixLab();
afterAll(cleanUp);

let count = 0;
/** Runs a snippet that gets one empty directory through each mount, as TOPS. */
function onAll(mounts: { path: string }[], snippet: string): Promise<string[]> {
  const top = `renames-${count++}`;
  return lab.python("/", `TOPS = ${JSON.stringify(mounts.map(({ path }) => `${path}/${top}`))}; os.mkdir(TOPS[0])\n${snippet}`);
}

describe.each([
  ["mounts of root", () => TestMount.mount(lab.node)],
  [
    "mounts that may not trace their callers",
    () => TestMount.mount(lab.node, { host: { via: ["setpriv", "--bounding-set=-sys_ptrace", "--"] } }),
  ],
  ["mounts in sidecars", async () => (await JobMounts.prepare("sidecar", lab.node)).mount(lab.node.addr)],
])("%s", (_kind, mount) => {
  const mounts: { path: string }[] = [];
  beforeAll(async () => {
    for (let i = 0; i < 2; i++) mounts.push(await mount());
  }, HOOK_TIMEOUT_MS);

  test.each([
    ["files that move to another directory", "put", "out/{i}", "False"],
    ["files that were listed, and replace others", "put", "in/{i}.taken", "True"],
    ["directories that get a suffix", "os.mkdir", "in/{i}.taken", "False"],
  ])("[ATOMIC-9] one mount claims each job, and lookups see no error: %s", async (_jobs, create, target, hasTargets) => {
    const lines = await onAll(
      mounts,
      py`
        import multiprocessing
        os.mkdir(f"{TOPS[0]}/in"); os.mkdir(f"{TOPS[0]}/out")
        for i in range(${JOBS}):
            ${create}(f"{TOPS[0]}/in/{i}")
            if ${hasTargets}: put(f"{TOPS[0]}/${target}")
        start = multiprocessing.Barrier(len(TOPS))
        def work(top):
            won = []
            if ${hasTargets}: [entry.stat() for entry in os.scandir(f"{top}/in")]
            for i in range(${JOBS}):
                start.wait()
                # An exception would leave the other worker at the barrier.
                try:
                    step = "rename"
                    try: os.rename(f"{top}/in/{i}", f"{top}/${target}"); won.append(i)
                    except FileNotFoundError: pass
                    step = "open"; os.close(os.open(f"{top}/${target}", os.O_RDONLY))
                    step = "stat"; os.stat(f"{top}/${target}")
                except OSError as error: print(f"{step} of job {i}: {name_of(error)}, claimed here: {i in won}", flush=True)
            return won
        with multiprocessing.get_context("fork").Pool(len(TOPS)) as pool: claims = sum(pool.map(work, TOPS, 1), [])
        show("claims", sorted(claims) == list(range(${JOBS})))
      `,
    );
    expect(lines).toEqual(["claims: True"]);
  });

  test("[SHARE-17] a thread that has just seen a file's old name can use its new one, and real hard links", async () => {
    const lines = await onAll(
      mounts,
      py`
        A, B = TOPS
        for i, call in enumerate([os.stat, get, os.mkdir, lambda path: os.chmod(path, 0o600), lambda path: os.rename(path, f"{B}/next")]):
            put(f"{A}/old{i}"); os.stat(f"{B}/old{i}"); os.rename(f"{A}/old{i}", f"{A}/new{i}")
            try: call(f"{B}/new{i}")
            except OSError as error: show(i, name_of(error))
        put(f"{A}/one"); os.link(f"{A}/one", f"{A}/two"); os.rename(f"{B}/one", f"{B}/two")
        show("links", [os.stat(f"{top}/{name}").st_nlink for top in TOPS for name in ("one", "two")])
      `,
    );
    expect(lines).toEqual(["2: EEXIST", "links: [2, 2, 2, 2]"]);
  });

  test("[SHARE-17] calls without a request of their own get the real inode after a rename, and for a hard link", async () => {
    const lines = await onAll(
      mounts,
      py`
        import socket, threading
        A, B = TOPS; os.chdir(B); changes = iter(range(10**6))
        def uncache(): os.path.exists("absent"); os.mknod(f"{A}/change{next(changes)}")
        def rename_here(old, new): thread = threading.Thread(target=os.rename, args=(old, new)); thread.start(); thread.join()
        def use_path(name): fd = os.open(name, os.O_PATH); os.chmod(f"/proc/self/fd/{fd}", 0o600); os.close(fd)
        uncache(); os.mknod("file"); rename_here("file", "renamed"); use_path("renamed")
        server = socket.socket(socket.AF_UNIX); server.bind("bound"); server.listen()
        rename_here("bound", "socket"); socket.socket(socket.AF_UNIX).connect("socket")
        os.mkfifo("pipe"); reader = os.open("pipe", os.O_RDONLY | os.O_NONBLOCK); os.rename(f"{A}/pipe", f"{A}/fifo")
        os.write(os.open("fifo", os.O_WRONLY | os.O_NONBLOCK), b"x"); show("read", os.read(reader, 1))
        os.link("renamed", "link")
        for _ in range(${JOBS}): uncache(); os.stat("renamed"); use_path("link")
        os.chdir("/")
      `,
    );
    expect(lines).toEqual(["read: b'x'"]);
  });

  test("[SHARE-17] a directory that another mount has just published works as a path, and as the target of cp and mv", async () => {
    const lines = await onAll(
      mounts,
      py`
        import subprocess
        A, B = TOPS
        for i, target in enumerate(["final", "out/final"] * 3):
            a, b = f"{A}/{i}", f"{B}/{i}"
            os.makedirs(f"{a}/out"); os.stat(f"{b}/out"); os.mkdir(f"{a}/tmp"); put(f"{a}/tmp/f.tmp"); put(f"{a}/own")
            os.stat(f"{b}/tmp/f.tmp"); os.rename(f"{a}/tmp/f.tmp", f"{a}/tmp/f"); os.rename(f"{a}/tmp", f"{a}/{target}")
            if i < 2: get(f"{b}/{target}/f")
            else: subprocess.run(["cp" if i < 4 else "mv", f"{b}/own", f"{b}/{target}"], check=True)
            show(i, sorted(os.listdir(f"{a}/{target}")))
      `,
    );
    expect(lines).toEqual(["0: ['f']", "1: ['f']", ...[2, 3, 4, 5].map((i) => `${i}: ['f', 'own']`)]);
  });

  test("[SHARE-17, DIFF-13] a directory that is moved away during its removal stays usable", async () => {
    const lines = await onAll(
      mounts,
      py`
        import threading
        A, B = TOPS; dead = 0
        for i in range(${JOBS}):
            os.mkdir(f"{A}/{i}"); os.mkdir(f"{A}/{i}.other"); put(f"{A}/{i}/file"); os.mkdir(f"{A}/{i}.source")
            held = os.open(f"{B}/{i}", os.O_RDONLY)
            swap = threading.Thread(target=renameat2, args=(f"{A}/{i}", f"{A}/{i}.other", 2)); swap.start()
            while os.path.exists(f"{B}/{i}.source"):
                try: os.rename(f"{B}/{i}.source", f"{B}/{i}") if i % 2 else (os.rmdir(f"{B}/{i}"), os.rmdir(f"{B}/{i}.source"))
                except OSError as error: assert error.errno == errno.ENOTEMPTY, error
            swap.join(); dead += os.listdir(held) != ["file"]; os.close(held)
        show("dead", dead)
      `,
    );
    expect(lines).toEqual(["dead: 0"]);
  });

  test("[SHARE-17, DIFF-12] a directory that another mount has moved can be renamed", async () => {
    const lines = await onAll(
      mounts,
      py`
        A, B = TOPS
        for name in ("in/job", "out", "done"): os.makedirs(f"{A}/{name}")
        put(f"{A}/in/job/file"); os.stat(f"{B}/in/job/file")
        os.rename(f"{A}/in/job", f"{A}/out/job"); os.rename(f"{B}/out/job", f"{B}/done/job")
        os.rename(f"{A}/done/job", f"{A}/in/job")
        show("found", [os.listdir(f"{top}/in/job") for top in TOPS])
      `,
    );
    expect(lines).toEqual(["found: [['file'], ['file']]"]);
  });

  test.each([
    ["a lookup", "pass"],
    ["a listing", 'os.listdir(f"{B}/out")'],
  ])("[SHARE-17] a rename keeps the working directory and the mounts in a moved directory that %s has found", async (_how, find) => {
    const lines = await onAll(
      mounts,
      py`
        import subprocess
        A, B = TOPS
        for name in ("in/job/scratch", "out", "done"): os.makedirs(f"{A}/{name}")
        os.stat(f"{B}/in/job"); os.rename(f"{A}/in/job", f"{A}/out/job")
        ${find}
        os.chdir(f"{B}/out/job"); subprocess.run(["mount", "-c", "-t", "tmpfs", "none", "scratch"], check=True)
        try:
            put(f"{A}/out/other"); os.rename(f"{B}/out/job", f"{B}/done/job")
            show("kept", [os.getcwd() == f"{B}/done/job", os.path.ismount("scratch")])
        finally: subprocess.run(["umount", "-c", "scratch"]); os.chdir("/")
      `,
    );
    expect(lines).toEqual(["kept: [True, True]"]);
  });
});

test("a mount that is alone removes a directory with one request, after an exchange or a failed rename", async () => {
  await using mount = await TestMount.mount(lab.node);
  const lines = await onAll(
    [mount],
    py`
      os.chdir(TOPS[0])
      for name in ("one", "two", "source", "full", "full/entry"): os.mkdir(name)
      renameat2("one", "two", 2); os.rmdir("two")
      do("rename", os.rename, "source", "full"); os.rename("full/entry", "entry"); os.rmdir("full")
    `,
  );
  expect(lines).toEqual(["rename: ENOTEMPTY"]);
  expect((await activityOf(mount.path)).fuse.rmdir?.latency.count).toBe(2);
});
