/** Files open on two mounts: overlapping writes, and deletion or replacement by the other mount. */
import { beforeAll, expect, test } from "bun:test";
import { TestMount } from "../support/harness.ts";
import { HOOK_TIMEOUT_MS, PosixLab, py } from "../support/posix/posix.ts";

const lab = new PosixLab();
let other: TestMount;
beforeAll(async () => {
  other = await TestMount.mount(lab.node);
}, HOOK_TIMEOUT_MS);

let count = 0;
/** Defines a test whose snippet gets one empty directory through both mounts, as A and B. */
function together(name: string, snippet: string, lines: readonly string[]): void {
  test(name, async () => {
    const directory = `open-${count++}`;
    await lab.python(lab.mount.path, `os.mkdir("${directory}")`);
    const where = `A, B = "${lab.mount.path}/${directory}", "${other.path}/${directory}"`;
    expect(await lab.python("/", `${where}\n${snippet}`)).toEqual([...lines]);
  }, 60_000);
}

together(
  "[SHARE-3] of overlapping writes the one that is flushed later wins, byte by byte, on both mounts",
  py`
    for size in [1_000, 1_000_000]:
        put(A + "/f", b"." * (3 * size)); a = os.open(A + "/f", os.O_RDWR); b = os.open(B + "/f", os.O_RDWR)
        for first, second in [((a, b"a", 0), (b, b"b", size)), ((b, b"B", size), (a, b"A", 0))]:
            for fd, byte, at in [first, second]: os.pwrite(fd, byte * 2 * size, at)
            os.fsync(first[0]); os.fsync(second[0])
            runs = {"b": b"a" * size + b"b" * 2 * size, "A": b"A" * 2 * size + b"B" * size}[second[1].decode()]
            show(f"{size}, {second[1].decode()} later", (get(A + "/f") == runs, get(B + "/f") == runs, os.pread(a, 3 * size, 0) == runs, os.pread(b, 3 * size, 0) == runs))
        os.close(a); os.close(b)
  `,
  [1_000, 1_000_000].flatMap((size) => ["b", "A"].map((who) => `${size}, ${who} later: (True, True, True, True)`)),
);

together(
  "[SHARE-4] a file that the other mount unlinks or replaces stays readable and writable through descriptors and mappings",
  py`
    import mmap
    content = pattern(5_000_000); memory = aligned(4096); names = ["unlinked", "replaced", "open on both"]
    for name in names: put(f"{A}/{name}", content)
    here = os.open(A + "/open on both", os.O_RDONLY); there = {name: os.open(f"{B}/{name}", os.O_RDWR) for name in names}
    direct = os.open(B + "/unlinked", os.O_RDONLY | os.O_DIRECT); mapped = mmap.mmap(there["replaced"], 0, prot=mmap.PROT_READ)
    os.unlink(A + "/unlinked"); os.unlink(A + "/open on both"); put(A + "/new", b"new"); os.rename(A + "/new", A + "/replaced")
    os.preadv(direct, [memory], 4096); show("direct", bytes(memory) == content[4096:8192]); show("mapped", mapped[:] == content)
    os.pread(here, 5, 0); os.pwrite(there["open on both"], b"first", 0); os.fsync(there["open on both"])
    show("the deleter reads", os.pread(here, 5, 0)); os.close(here)
    for name, fd in there.items():
        os.pwrite(fd, b"later", 0); os.fsync(fd)
        show(name, (os.fstat(fd).st_nlink, os.pread(fd, 10**7, 0) == b"later" + content[5:]))
    show("names", (os.listdir(B), get(B + "/replaced")))
  `,
  [
    "direct: True",
    "mapped: True",
    "the deleter reads: b'first'",
    "unlinked: (0, True)",
    "replaced: (0, True)",
    "open on both: (0, True)",
    "names: (['replaced'], b'new')",
  ],
);

together(
  "[SHARE-4] a running executable survives its replacement by the other mount",
  py`
    import shutil, subprocess
    shutil.copy("/bin/bash", A + "/shell")
    shell = subprocess.Popen([B + "/shell"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    print("echo started", file=shell.stdin, flush=True); shell.stdout.readline()
    shutil.copy("/bin/true", A + "/new"); os.rename(A + "/new", A + "/shell")
    show("output", shell.communicate("printf %x $((6 * 7))")[0]); show("status", shell.returncode)
  `,
  ["output: 2a", "status: 0"],
);

together(
  "[SHARE-17] a directory that the other mount removes is empty for its descriptors, and rm -rf of one tree succeeds on both mounts",
  py`
    import subprocess
    os.mkdir(A + "/d"); put(A + "/d/f", b"x"); fd = os.open(B + "/d", os.O_RDONLY); os.unlink(A + "/d/f"); os.rmdir(A + "/d")
    show("links", os.fstat(fd).st_nlink); show("entries", os.listdir(fd))
    do("unlink", lambda: os.unlink("f", dir_fd=fd)); do("mkdir", lambda: os.mkdir("new", dir_fd=fd))
    for i in range(100): os.makedirs(f"{A}/tree/{i % 20}", exist_ok=True); put(f"{A}/tree/{i % 20}/{i}", b"x")
    show("rm", [rm.wait() for rm in [subprocess.Popen(["rm", "-rf", at + "/tree"]) for at in [A, B]]]); show("left", os.listdir(B))
  `,
  ["links: 0", "entries: []", "unlink: ENOENT", "mkdir: ENOENT", "rm: [0, 0]", "left: []"],
);

together(
  "[ATOMIC-1, SHARE-17] a file that is replaced by rename again and again is never missing and never torn, on either mount",
  py`
    def version(i): return f"{i:06d}\\n".encode() * 3_000
    put(A + "/f", version(0)); sys.stdout.flush(); children = []
    def reader(at):
        wrong, seen, last = set(), 0, 0; deadline = time.monotonic() + 2.5
        while time.monotonic() < deadline or ((seen <= 20 or last == 0) and not wrong):
            try: data = get(at + "/f")
            except OSError as error:
                wrong.add(name_of(error))
                continue
            number = int(data[:6])
            if data != version(number): wrong.add("torn")
            if number < last: wrong.add("backwards")
            last = number; seen += 1
        return "right" if seen > 20 and last > 0 and not wrong else (wrong, seen, last)
    for at in [A, B]:
        child = os.fork()
        if child == 0:
            outcome = reader(at)
            if outcome != "right": show("A" if at == A else "B", outcome)
            os._exit(0)
        children.append(child)
    i = 0; deadline = time.monotonic() + 2.5
    while i == 0 or time.monotonic() < deadline:
        i += 1; put(A + "/new", version(i)); os.rename(A + "/new", A + "/f")
    show("names and contents", [os.waitpid(child, 0)[1] for child in children])
  `,
  ["names and contents: [0, 0]"],
);
