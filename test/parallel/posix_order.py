"""Checks one file on several mounts against one POSIX order. Arguments: a seed, then the file's path on each mount.

Each line of input is a workload and a count, and gets the response "ok" or the first violation. Descriptors stay open between
lines, so that buffered writes and cached pages meet the caller's faults.
"""

import ctypes
import os
import random
import sys
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor

SIZE_MAX = 400_000
LENGTHS = (1, 100, 4096, 5_000, 47_008, 100_000)
PUNCH_HOLE_KEEP_SIZE = 3
RECORD = 5_000
libc = ctypes.CDLL(None, use_errno=True)


class Violation(Exception):
    pass


def require_same(found: bytes, wanted: bytes, offset: int) -> None:
    if found != wanted:
        at = len(os.path.commonprefix([found, wanted]))
        got, due = found[at : at + 4].hex(), wanted[at : at + 4].hex()
        raise Violation(f"read {len(found)} of {len(wanted)} bytes, with {got} instead of {due} at {offset + at}")


class Mount:
    def __init__(self, path: str) -> None:
        self.path = path
        self.both = os.open(path, os.O_RDWR | os.O_CREAT)
        self.reader = os.open(path, os.O_RDONLY)
        self.writer = os.open(path, os.O_WRONLY)
        self.appender = os.open(path, os.O_WRONLY | os.O_APPEND)


class InTurn:
    """One call at a time on any mount, so each has exactly one right result."""

    def __init__(self, chance: random.Random, paths: list[str]) -> None:
        self.chance = chance
        self.mounts = [Mount(path) for path in paths]
        self.model = bytearray()
        self.history: deque[str] = deque(maxlen=25)

    def run(self, count: int) -> None:
        chance = self.chance
        calls = 8 * [self.write, self.read] + 2 * [self.append, self.size]
        calls += [self.read_by_path, self.truncate, self.allocate, self.punch, self.sync, self.reopen]
        for _ in range(count):
            call, index = chance.choice(calls), chance.randrange(len(self.mounts))
            near_end = max(0, len(self.model) + chance.randrange(-6_000, 6_000))
            offset = chance.choice([near_end, chance.randrange(SIZE_MAX), 4096 * chance.randrange(20)]) % SIZE_MAX
            length = chance.choice(LENGTHS)
            self.history.append(f"mount {index} {call.__name__} {offset}+{length} of {len(self.model)}")
            try:
                call(self.mounts[index], offset, length)
            except (Violation, OSError) as error:
                raise Violation(f"{error}, after: {'; '.join(self.history)}") from error

    def grow(self, size: int) -> None:
        self.model += bytes(max(0, size - len(self.model)))

    def write(self, mount: Mount, offset: int, length: int) -> None:
        data = self.chance.randbytes(length)
        assert os.pwrite(self.chance.choice([mount.both, mount.writer]), data, offset) == length
        self.grow(offset)
        self.model[offset : offset + length] = data

    def append(self, mount: Mount, _offset: int, length: int) -> None:
        data = self.chance.randbytes(length)
        assert os.write(mount.appender, data) == length
        self.model += data

    def read(self, mount: Mount, offset: int, length: int) -> None:
        found = os.pread(self.chance.choice([mount.both, mount.reader]), length, offset)
        require_same(found, bytes(self.model[offset : offset + length]), offset)

    def read_by_path(self, mount: Mount, _offset: int, _length: int) -> None:
        with open(mount.path, "rb") as file:
            require_same(file.read(), bytes(self.model), 0)

    def size(self, mount: Mount, _offset: int, _length: int) -> None:
        target = self.chance.choice([mount.path, mount.reader, None])
        size = os.lseek(mount.both, 0, os.SEEK_END) if target is None else os.stat(target).st_size
        if size != len(self.model):
            raise Violation(f"the size is {size}")

    def truncate(self, mount: Mount, offset: int, _length: int) -> None:
        os.truncate(self.chance.choice([mount.both, mount.path]), offset)
        self.grow(offset)
        del self.model[offset:]

    def allocate(self, mount: Mount, offset: int, length: int) -> None:
        os.posix_fallocate(mount.both, offset, length)
        self.grow(offset + length)

    def punch(self, mount: Mount, offset: int, length: int) -> None:
        if libc.fallocate(mount.both, PUNCH_HOLE_KEEP_SIZE, ctypes.c_long(offset), ctypes.c_long(length)) != 0:
            raise OSError(ctypes.get_errno(), "fallocate")
        self.model[offset : offset + length] = bytes(len(self.model[offset : offset + length]))

    def sync(self, mount: Mount, _offset: int, _length: int) -> None:
        os.fsync(mount.both)

    def reopen(self, mount: Mount, _offset: int, _length: int) -> None:
        os.close(mount.both)
        mount.both = os.open(mount.path, os.O_RDWR)


class AtOnce:
    """Each mount has a thread that writes rising versions of its own records, which share pages, and one that reads any record."""

    def __init__(self, chance: random.Random, paths: list[str]) -> None:
        self.chance = chance
        self.mounts = [Mount(f"{path}.records") for path in paths]
        self.begun = [0] * 20 * len(paths)
        self.returned = list(self.begun)

    def run(self, count: int) -> None:
        jobs = [(call, index) for index in range(len(self.mounts)) for call in (self.write, self.read)]
        with ThreadPoolExecutor(len(jobs)) as pool:
            for job in [pool.submit(call, index, random.Random(self.chance.random()), count) for call, index in jobs]:
                job.result()

    def write(self, index: int, chance: random.Random, count: int) -> None:
        mount = self.mounts[index]
        for _ in range(count):
            record = chance.randrange(index, len(self.begun), len(self.mounts))
            self.begun[record] += 1
            data = self.begun[record].to_bytes(4, sys.byteorder) * (RECORD // 4)
            assert os.pwrite(chance.choice([mount.both, mount.writer]), data, record * RECORD) == RECORD
            self.returned[record] += 1
            # Buffered writes would otherwise be over before the first read has returned.
            time.sleep(chance.random() / 200)

    def read(self, index: int, chance: random.Random, count: int) -> None:
        mount = self.mounts[index]
        for _ in range(count):
            record = chance.randrange(len(self.begun))
            oldest = self.returned[record]
            data = os.pread(chance.choice([mount.both, mount.reader]), RECORD, record * RECORD)
            versions = set(memoryview(data.ljust(RECORD, b"\0")).cast("I"))
            if min(versions) < oldest or max(versions) > self.begun[record]:
                raise Violation(f"mount {index} read {len(data)} bytes of record {record} with versions {versions}, after write {oldest}")


def main() -> None:
    chance, paths = random.Random(int(sys.argv[1])), sys.argv[2:]
    workloads = {"in-turn": InTurn(chance, paths), "at-once": AtOnce(chance, paths)}
    for line in sys.stdin:
        name, count = line.split()
        try:
            workloads[name].run(int(count))
            print("ok", flush=True)
        except (Violation, OSError) as error:
            print(f"violation: {error}", flush=True)


main()
