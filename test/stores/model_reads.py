"""The reads of a language model's job. Usage: JOB FILE COPY. Compares each read with the copy, and prints the bytes that it used."""

import mmap
import os
import random
import sys
from collections.abc import Callable, Iterable

KIB = 1024
MIB = 1024 * KIB
RANKS = 8
SAMPLE_BYTES = 16 * KIB
# The jobs that load weights stop here, so that a test sees how far the mount has read ahead.
LOADED_BYTES = 24 * MIB

Reader = Callable[[int, int], bytes]
Reads = Iterable[tuple[Reader, int, int]]

job, path, copy = sys.argv[1:]
size = os.path.getsize(path)
order = random.Random(1)


def opened(name: str = path) -> Reader:
    fd = os.open(name, os.O_RDONLY)
    return lambda at, length: os.pread(fd, length, at)


def mapped(advice: int = mmap.MADV_NORMAL) -> Reader:
    memory = mmap.mmap(os.open(path, os.O_RDONLY), 0, prot=mmap.PROT_READ)
    memory.madvise(advice)
    return lambda at, length: memory[at : at + length]


def whole(ranks: int) -> Reads:
    readers = [opened() for _ in range(ranks)]
    return ((read, at, MIB) for at in range(0, LOADED_BYTES, MIB) for read in order.sample(readers, ranks))


def slices(tensor: int) -> Reads:
    readers = [mapped() for _ in range(RANKS)]
    part = tensor // RANKS
    return ((readers[r], at + r * part, part) for at in range(0, LOADED_BYTES, tensor) for r in order.sample(range(RANKS), RANKS))


def model_order() -> Reads:
    read = mapped()
    return ((read, tensor * 3 * MIB, 3 * MIB) for tensor in (1, 2, 0, 6, 7, 4, 5, 3))


def offsets() -> Reads:
    read = opened()
    return ((read, start + at, MIB) for at in range(0, LOADED_BYTES // 2, MIB) for start in (0, LOADED_BYTES // 2))


def samples(read: Reader) -> Reads:
    return ((read, order.randrange(MIB, size - MIB), SAMPLE_BYTES) for _ in range(24))


def columns(column: int) -> Reads:
    read = opened()
    yield read, size - 64 * KIB, 64 * KIB
    yield from ((read, group + i * column, column) for group in range(0, size - 16 * column, 16 * column) for i in (3, 9))


JOBS: dict[str, Callable[[], Reads]] = {
    "one reader": lambda: whole(1),
    "ranks that each read all": lambda: whole(RANKS),
    "slices of large tensors": lambda: slices(12 * MIB),
    "slices of small tensors": lambda: slices(3 * MIB),
    "tensors in the model's order": model_order,
    "two offsets": offsets,
    "pread samples": lambda: samples(opened()),
    "mapped samples": lambda: samples(mapped()),
    "MADV_RANDOM samples": lambda: samples(mapped(mmap.MADV_RANDOM)),
    "small columns": lambda: columns(1_000_000),
    "large columns": lambda: columns(8_000_000),
}

expected = opened(copy)
used = 0
for reader, offset, count in JOBS[job]():
    if reader(offset, count) != expected(offset, count):
        sys.exit(f"wrong bytes at {offset}")
    used += count
print(used)
