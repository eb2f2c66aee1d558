"""late_writer.py PATH MOUNT_PID OTHER_PATH: pauses a mount with a buffered write, and writes another region through another mount."""

import os
import signal
import sys

REGION_BYTES = 64 << 20


def main(path: str, mount_pid: int, other_path: str) -> None:
    late = os.open(path, os.O_RDWR | os.O_CREAT)
    for size in (192_000, 64_000):
        os.pwrite(late, os.urandom(size), 0)
        os.fsync(late)
    os.pwrite(late, b"late", 0)
    os.kill(mount_pid, signal.SIGSTOP)
    with open(other_path, "r+b", 0) as other:
        os.pwrite(other.fileno(), b"other", REGION_BYTES)
        os.fsync(other.fileno())
    print("overtaken", flush=True)
    input()
    try:
        os.fsync(late)
        os.close(late)
        with open(other_path, "rb") as other:
            outcome = "applied" if other.read(4) == b"late" else "lost"
    except OSError as error:
        outcome = str(error)
    os.truncate(other_path, 0)
    print(outcome, flush=True)


main(sys.argv[1], int(sys.argv[2]), sys.argv[3])
