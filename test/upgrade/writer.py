"""Writes to a mount until MIRROR.stop exists, and repeats every change in the local directory MIRROR.

Usage: writer.py DIRECTORY MIRROR SEED. The size of MIRROR.steps counts the finished steps.
While MIRROR.slow exists, it pauses longer between steps.
Any error or wrong byte ends it with a traceback.
"""

import os
import random
import sys
import time
from pathlib import Path

SIZES = [0, 100, 5_000, 70_000, 300_000]
FILES = 40
# Spans several chunks.
LARGE_BYTES = 9_000_000
# Leaves the processor to the nodes, whose leases must not expire on a small machine.
PAUSE_SECONDS = 0.05
# A long pause consists of short ones, so that it ends soon after MIRROR.slow is deleted.
SLOW_PAUSES = 12


def main(directory: Path, mirror: Path, chance: random.Random) -> None:
    roots = (directory, mirror)
    for root in roots:
        root.mkdir()
    # These descriptors stay open through every restart and handover.
    large = [os.open(root / "large", os.O_RDWR | os.O_CREAT) for root in roots]
    logs = [os.open(root / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND) for root in roots]
    steps = os.open(f"{mirror}.steps", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    step = 0
    while not Path(f"{mirror}.stop").exists():
        step += 1
        data = chance.randbytes(chance.choice(SIZES))
        name, doomed = (f"file-{chance.randrange(FILES)}" for _ in range(2))
        offset = chance.randrange(LARGE_BYTES)
        for root, fd, log in zip(roots, large, logs):
            (root / doomed).unlink(missing_ok=True)
            (root / "new").write_bytes(data)
            (root / "new").replace(root / name)
            (root / f"step-{step}").touch()
            assert os.pwrite(fd, data, offset) == len(data)
            os.write(log, b"%d\n" % step)
        if step % 4 == 0:
            os.fsync(chance.choice([large[0], logs[0]]))
        assert (directory / name).read_bytes() == data, name
        offset = chance.randrange(LARGE_BYTES)
        assert os.pread(large[0], 200_000, offset) == os.pread(large[1], 200_000, offset), offset
        os.write(steps, b".")
        for _ in range(SLOW_PAUSES):
            time.sleep(PAUSE_SECONDS)
            if not Path(f"{mirror}.slow").exists():
                break
    for fd in (large[0], logs[0]):
        os.fsync(fd)
        os.close(fd)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), random.Random(sys.argv[3]))
