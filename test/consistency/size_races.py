"""Races between a change of a file's size and its other users. Usage: RACE ROUNDS PATH... Exits with 1 after a wrong result.

Each PATH names the file for one process. They may be on the same mount or on different ones.
"""

import fcntl
import multiprocessing
import os
import sys
import time

RACE, ROUNDS, PATHS = sys.argv[1], int(sys.argv[2]), sys.argv[3:]
LINE = b"one line of a log\n" * 16
PAUSE_S = 0.0005
barrier = multiprocessing.Barrier(len(PATHS))
rounds, appends, size = (multiprocessing.RawValue("q") for _ in range(3))


def is_running() -> bool:
    time.sleep(PAUSE_S)
    return rounds.value < ROUNDS and not barrier.broken


def require_no_zeros(data: bytes) -> None:
    assert 0 not in data, f"process {os.getpid()} read {data.count(0)} zeros in {len(data)} bytes, in round {rounds.value}"


def rotated_log(rank: int, path: str) -> None:
    """The first process appends, the second truncates, and the others follow as tail -f does, or without its fstat."""
    file = os.open(path, os.O_WRONLY | os.O_APPEND if rank < 2 else os.O_RDONLY)
    truncated_at = 0
    barrier.wait()
    while is_running():
        if rank == 0:
            appends.value += os.write(file, LINE) // len(LINE)
        elif rank == 1 and appends.value > truncated_at + 20:
            [lambda: os.ftruncate(file, 0), lambda: os.truncate(path, len(LINE)), lambda: open(path, "w").close()][rounds.value % 3]()
            truncated_at, rounds.value = appends.value, rounds.value + 1
        elif rank == 2:
            if os.fstat(file).st_size < os.lseek(file, 0, os.SEEK_CUR):
                os.lseek(file, 0, os.SEEK_SET)
            require_no_zeros(os.read(file, 8192))
        elif rank > 2:
            require_no_zeros(os.pread(file, 1000, 4096))


def locked_queue(rank: int, path: str) -> None:
    """Under the lock of another file, the first process writes at the end and the second truncates. The others only read."""
    file, lock = os.open(path, os.O_RDWR), os.open(f"{path}.lock", os.O_RDWR | os.O_CREAT)
    barrier.wait()
    while is_running():
        if rank > 1:
            os.pread(file, os.fstat(file).st_size + 1, 0)
            continue
        fcntl.flock(lock, fcntl.LOCK_EX)
        if rank == 1 and size.value > 2 * len(LINE):
            os.ftruncate(file, 0)
            size.value, rounds.value = 0, rounds.value + 1
        else:
            assert os.lseek(file, 0, os.SEEK_END) == size.value, rounds.value
            size.value += os.write(file, LINE)
        fcntl.flock(lock, fcntl.LOCK_UN)


def run(rank: int) -> None:
    try:
        {"rotated-log": rotated_log, "locked-queue": locked_queue}[RACE](rank, PATHS[rank])
    except BaseException:
        barrier.abort()
        raise


open(PATHS[0], "x").close()
ranks = [multiprocessing.Process(target=run, args=(rank,)) for rank in range(len(PATHS))]
for process in ranks:
    process.start()
for process in ranks:
    process.join()
sys.exit(any(process.exitcode != 0 for process in ranks))
