/** Which changes of a file make a paused mount's buffered write conflict. src/client/fs/ranges/late-writes.test.ts has all pairs. */
import { expect, test } from "bun:test";
import { declareFault, TestMount } from "../support/harness.ts";
import { PosixLab, py } from "../support/posix/posix.ts";

const lab = new PosixLab();

test("[SHARE-14, SHARE-23] a frozen mount's late write survives all changes that do not touch it", async () => {
  declareFault();
  const paused = await TestMount.mount(lab.node);
  const snippet = py`
    import ctypes, signal
    rw = lambda path: os.open(path, os.O_RDWR | os.O_CREAT)
    BLOCK, PUNCH, ZERO = 65536, 3, 16
    def allocate(mode, block):
        def call(file): assert ctypes.CDLL(None).fallocate(file, mode, ctypes.c_long(block * BLOCK), ctypes.c_long(BLOCK)) == 0
        return call
    resize = lambda blocks: lambda file: os.ftruncate(file, int(blocks * BLOCK))
    write = lambda block, blocks=1: lambda file: (os.pwrite(file, b"o" * BLOCK * blocks, block * BLOCK), os.fsync(file))
    FAR = 1600
    # The calls before the late write, which is in block 2; those before the pause; and those during it.
    cases = {
        "allocated before": ([], [allocate(0, 4)], []),
        "allocated below": ([], [], [allocate(0, 1)]),
        "grown and allocated": ([resize(3)], [resize(4)], [resize(4), allocate(0, 4), resize(6)]),
        "shortened before": ([resize(8)], [resize(4)], []),
        "punched before": ([], [allocate(PUNCH, 0)], []),
        "zeroed before": ([], [allocate(ZERO, 4)], []),
        "punched far away": ([write(0, 4), write(FAR, 2)], [], [allocate(PUNCH, FAR)]),
        "shortened far away": ([write(0, 4), write(FAR, 2)], [], [resize(FAR)]),
        "changed all around": ([write(0, 6)], [], [write(1), allocate(ZERO, 3), allocate(PUNCH, 0), resize(3)]),
        "overwritten": ([write(0, 4)], [], [write(2)]),
        "punched beyond the end": ([], [], [allocate(PUNCH, 2)]),
        "emptied and refilled": ([], [], [resize(0), write(0), write(4)]),
        "cut": ([], [], [resize(2.5)]),
        "emptied and grown": ([], [], [resize(0), resize(4)]),
        "shortened and allocated": ([resize(4)], [], [resize(1), allocate(0, 4)]),
        "punched and grown": ([resize(3)], [], [allocate(PUNCH, 2), resize(4)]),
    }
    files = {name: (rw(name), rw(f"${paused.path}/{name}")) for name in cases}
    for name, (other, late) in files.items():
        os.pwrite(other, b"o" * BLOCK, 0); os.fsync(other)
        for call in cases[name][0]: call(other)
        os.pwrite(late, b"l" * BLOCK, 2 * BLOCK)
        for call in cases[name][1]: call(other)
    os.kill(${paused.pid}, signal.SIGSTOP)
    try:
        for name, (other, _) in files.items():
            os.fstat(other)
            for call in cases[name][2]: call(other)
    finally:
        os.kill(${paused.pid}, signal.SIGCONT)
    for name, (other, late) in files.items():
        try: os.fsync(late); outcome = "synced"
        except OSError as error: outcome = error.strerror
        show(name, f"{outcome}, {os.pread(other, BLOCK, 2 * BLOCK).count(b'l')}")
  `;
  const kept = ["allocated before", "allocated below", "grown and allocated", "shortened before", "punched before", "zeroed before"];
  kept.push("punched far away", "shortened far away", "changed all around");
  const refused = [
    "overwritten",
    "punched beyond the end",
    "emptied and refilled",
    "cut",
    "emptied and grown",
    "shortened and allocated",
    "punched and grown",
  ];
  expect(await lab.python(lab.mount.path, snippet)).toEqual([
    ...kept.map((name) => `${name}: synced, 65536`),
    ...refused.map((name) => `${name}: Input/output error, 0`),
  ]);
});
