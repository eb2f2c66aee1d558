"""Races of processes on several mounts that keep one file open. Usage: RACE ROUNDS MOUNT... Exits with 1 after a wrong result."""

import mmap
import multiprocessing
import os
import sys
from collections.abc import Callable

RACE, ROUNDS, MOUNTS = sys.argv[1], int(sys.argv[2]), sys.argv[3:]
# Not a multiple of any page size, so that neighbours share pages.
RECORD_BYTES = 47_008
barrier = multiprocessing.Barrier(len(MOUNTS))
written = multiprocessing.Value("i", 0)


def record(index: int, length: int = RECORD_BYTES) -> bytes:
    return (index + 1).to_bytes(4, "big") * (length // 4)


def same_pages(rank: int, file: int) -> None:
    """All write into one page at once, under ranges that the others hold. Each write locks the page that the others must invalidate."""
    for step in range(ROUNDS):
        base = step * mmap.PAGESIZE
        os.pread(file, mmap.PAGESIZE, base)
        if (step + rank) % 3 > 0:
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        barrier.wait()
        os.pwrite(file, record(step + rank, 100), base + rank * 100)
        barrier.wait()
        expected = b"".join(record(step + other, 100) for other in range(len(MOUNTS)))
        assert os.pread(file, len(expected), base) == expected, step
        if rank == 0:
            os.ftruncate(file, base + 2 * mmap.PAGESIZE)


def interleaved(rank: int, file: int) -> None:
    """With a small cache, writes wait for flushes while they lock a page."""
    for index in range(rank, ROUNDS, len(MOUNTS)):
        os.pwrite(file, record(index), index * RECORD_BYTES)
    os.fsync(file)
    barrier.wait()
    for index in range(ROUNDS if rank == 0 else 0):
        assert os.pread(file, RECORD_BYTES, index * RECORD_BYTES) == record(index), index


def follower(rank: int, file: int) -> None:
    """Readers fetch each record as soon as its write has returned, while the next write recalls their pages."""
    for index in range(1, ROUNDS + 1):
        if rank == 0:
            os.pwrite(file, record(index), index * RECORD_BYTES)
            written.value = index
        barrier.wait()
        if rank > 0:
            assert os.pread(file, RECORD_BYTES, index * RECORD_BYTES) == record(index), index


def writer_beside_reader(rank: int, file: int) -> None:
    """The kernel ignores the size in a reply if another process of its mount has written meanwhile."""
    if rank > 0 and os.fork() == 0:
        while written.value < ROUNDS and not barrier.broken:
            os.pwrite(file, b"x", rank)
        os._exit(0)
    follower(rank, file)
    if rank > 0:
        assert os.wait()[1] == 0


def run(work: Callable[[int, int], None], rank: int) -> None:
    try:
        file = os.open(f"{MOUNTS[rank]}/{RACE}", os.O_RDWR | os.O_CREAT)
        barrier.wait()
        work(rank, file)
        os.close(file)
    except BaseException:
        barrier.abort()
        raise


RACES = {work.__name__.replace("_", "-"): work for work in (same_pages, interleaved, follower, writer_beside_reader)}
ranks = [multiprocessing.Process(target=run, args=(RACES[RACE], rank)) for rank in range(len(MOUNTS))]
for process in ranks:
    process.start()
for process in ranks:
    process.join()
sys.exit(any(process.exitcode != 0 for process in ranks))
