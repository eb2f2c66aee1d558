"""The applications of kernel-state.test.ts. Usage: CASE HERE THERE ARGUMENT... HERE and THERE name one new file on two mounts."""

import contextlib
import mmap
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from async_io import truncate_through_uring

HERE, THERE = map(Path, sys.argv[2:4])
APPEND = os.O_WRONLY | os.O_APPEND
MIB = 1 << 20
OTHER_USER = 4001
PAUSE_S = 0.003
ROUNDS = int(os.environ["ROUNDS"])


@contextlib.contextmanager
def repeating(*steps: Callable[[], object]) -> Iterator[None]:
    """Repeats each step in a process of its own, which must not fail."""
    has_ended = multiprocessing.RawValue("b")

    def repeat(step: Callable[[], object]) -> None:
        while not has_ended.value:
            step()
            time.sleep(PAUSE_S)

    children = [multiprocessing.Process(target=repeat, args=(step,)) for step in steps]
    for child in children:
        child.start()
    try:
        yield
    finally:
        has_ended.value = True
        for child in children:
            child.join()
    assert not any(child.exitcode for child in children)


@contextlib.contextmanager
def stopped(pid: str) -> Iterator[None]:
    os.kill(int(pid), signal.SIGSTOP)
    try:
        # The main thread can read another request before the signal reaches it.
        while "State:\tT" not in Path(f"/proc/{pid}/status").read_text():
            time.sleep(PAUSE_S)
        yield
    finally:
        os.kill(int(pid), signal.SIGCONT)


def await_blocked(thread: int) -> None:
    """Returns when a thread of this process waits for a mount. An idle one waits in a futex, and a running one shows 0."""
    while (place := Path(f"/proc/self/task/{thread}/wchan").read_text()) == "0" or "futex" in place:
        time.sleep(PAUSE_S)


def follow(fd: int) -> None:
    os.pread(fd, 4096, max(0, os.fstat(fd).st_size - 100))


def seek_end(fd: int) -> int:
    return os.lseek(fd, 0, os.SEEK_END)


def rotated_log() -> None:
    for is_followed in False, True:
        HERE.write_bytes(b"x" * 5000)
        with open(HERE, "rb") if is_followed else contextlib.nullcontext():
            with open(HERE, "ab") as log:
                os.truncate(THERE, 0)
                log.write(b"done")
            assert HERE.read_bytes() == b"done"


def renamed_log(evict: str) -> None:
    """`evict` is the command that empties the kernel's cache of the mount."""
    for attempt in range(ROUNDS):
        if attempt == ROUNDS // 2:
            subprocess.run(f"{evict} {HERE.parent}", shell=True, check=True)
            # A follower without a rename waits until the mount has restored the probe's directory.
            HERE.write_bytes(b"x")
            with open(HERE, "rb") as log:
                os.truncate(THERE, 0)
                assert seek_end(log.fileno()) == 0
        THERE.write_bytes(b"x" * 9000)
        with open(HERE, "rb") as log, repeating(partial(seek_end, log.fileno())):
            log.read()
            os.truncate(THERE, 0)
            HERE.rename(f"{HERE}.old").unlink()
            assert seek_end(log.fileno()) == 0


def growing_mapping() -> None:
    """Both mounts append in turn. The mapping's stores and all appends must be stored."""
    expected = bytearray(b"x" * 100)
    HERE.write_bytes(expected)
    fd, appenders = os.open(HERE, os.O_RDWR), [os.open(path, APPEND) for path in (HERE, THERE)]
    with repeating(partial(follow, os.open(HERE, os.O_RDONLY))), mmap.mmap(fd, 0) as mapped:
        for attempt in range(ROUNDS):
            os.write(appenders[attempt % 2], b"appended")
            mapped[-3:] = expected[-3:] = b"new"
            expected += b"appended" + bytes(300)
            mapped.resize(len(expected))
    os.fsync(fd)
    assert THERE.read_bytes() == expected


def write_across_cut(mount_pid: str) -> None:
    """A write has copied its bytes into the page of another mount's truncate, and waits for a later page, whose READ lowers the size."""
    page = mmap.PAGESIZE
    HERE.write_bytes(b"x" * 16 * page)
    fd = os.open(HERE, os.O_RDWR)
    os.truncate(THERE, page + 1000)
    # After this write, the next one need not ask for the file's capabilities.
    os.pwrite(fd, b"x", 0)
    with ThreadPoolExecutor(1) as threads:
        thread = threads.submit(threading.get_native_id).result()
        with stopped(mount_pid):
            os.posix_fadvise(fd, 4 * page, page, os.POSIX_FADV_WILLNEED)
            writing = threads.submit(os.pwrite, fd, b"w" * 5 * page, page)
            await_blocked(thread)
    assert writing.result() == 5 * page
    assert THERE.read_bytes() == HERE.read_bytes() == b"x" * page + b"w" * 5 * page


def stalled_write_across_cut(source: str, source_pid: str) -> None:
    """A write has copied its bytes into the page of another mount's truncate, and waits for the rest of its buffer, on a third mount."""
    page = mmap.PAGESIZE
    HERE.write_bytes(b"x" * 16 * page)
    fd = os.open(HERE, os.O_RDWR)
    Path(source).write_bytes(b"w" * page)
    source_fd = os.open(source, os.O_RDONLY)
    os.posix_fadvise(source_fd, 0, 0, os.POSIX_FADV_DONTNEED)
    os.truncate(THERE, page + 1000)
    with mmap.mmap(source_fd, page, access=mmap.ACCESS_READ) as rest, ThreadPoolExecutor(1) as threads:
        # After this write, the next one need not ask for the file's capabilities.
        os.pwrite(fd, b"x", 0)
        thread = threads.submit(threading.get_native_id).result()
        with stopped(source_pid):
            # Python repeats a call that fails with EINTR.
            writing = threads.submit(os.pwritev, fd, [b"w" * page, rest], page)
            await_blocked(thread)
            assert os.fstat(fd).st_size == page + 1000
    assert writing.result() == 2 * page
    assert THERE.read_bytes() == HERE.read_bytes() == b"x" * page + b"w" * 2 * page


def writes_after_cuts() -> None:
    """Followers lower the size after each of another mount's truncates, while writes cross the new end. Every other one has only zeros."""
    page = mmap.PAGESIZE
    HERE.write_bytes(b"x" * 8 * page)
    fd, reader = os.open(HERE, os.O_RDWR), os.open(HERE, os.O_RDONLY)
    with repeating(partial(follow, reader), partial(seek_end, reader)):
        for attempt in range(ROUNDS):
            data = bytes([attempt % 2]) * 3 * page
            os.truncate(THERE, page + 1000)
            time.sleep(attempt % 5 * PAUSE_S / 4)
            assert os.pwrite(fd, data, page) == len(data)
            assert THERE.read_bytes() == b"x" * page + data, attempt


def own_appends() -> None:
    HERE.write_bytes(b"x")
    fd, appender = os.open(HERE, os.O_RDWR), os.open(HERE, APPEND)
    for size in range(1, ROUNDS):
        assert (seek_end(fd), os.pread(fd, ROUNDS, 0)) == (size, b"x" * size)
        os.write(appender, b"x")


def may_open() -> bool:
    os.setegid(OTHER_USER)
    os.seteuid(OTHER_USER)
    try:
        os.close(os.open(HERE, os.O_RDONLY))
        return True
    except PermissionError:
        return False
    finally:
        os.seteuid(0)
        os.setegid(0)


def changed_access(writer: str) -> None:
    """A writer on the same mount can make the kernel refuse an allowed open (KERNEL-RACES.md)."""
    THERE.write_bytes(b"x")
    os.setgroups([])
    append = partial(os.write, os.open(HERE if writer == "here" else THERE, APPEND), b"x" * 100)
    changes = [
        (partial(os.chmod, THERE, 0o600), False),
        (partial(os.chown, THERE, OTHER_USER, 0), True),
        (partial(os.chown, THERE, 0, OTHER_USER), False),
        (partial(os.chmod, THERE, 0o640), True),
        (partial(os.chown, THERE, 0, 0), False),
        (partial(os.chmod, THERE, 0o644), True),
    ]
    with repeating(append, partial(follow, os.open(HERE, os.O_RDONLY))):
        for change, is_allowed in changes * ROUNDS:
            change()
            assert may_open() == is_allowed or (is_allowed and writer == "here"), change


def upgraded_followers(kiseki: str) -> None:
    def fill_and_empty(fd: int) -> None:
        for _ in range(10):
            os.write(fd, b"x" * 100)
            time.sleep(PAUSE_S)
        os.ftruncate(fd, 0)

    writers = [partial(fill_and_empty, os.open(f"{THERE}{i}", APPEND | os.O_CREAT)) for i in range(8)]
    followers = [partial([follow, seek_end][i % 2], os.open(f"{HERE}{i}", os.O_RDONLY if i < 4 else os.O_RDWR)) for i in range(8)]
    with repeating(*writers, *followers):
        subprocess.run([kiseki, "mount", "--replace", HERE.parent], check=True)


def uring_truncates() -> None:
    HERE.write_bytes(b"x" * 9000)
    fd, appender = os.open(HERE, os.O_RDWR), os.open(THERE, APPEND)
    for size in 9000, 100, 20_000:
        os.write(appender, b"y")
        truncate_through_uring(fd, size)
        assert THERE.stat().st_size == size


def sparse_image() -> None:
    HERE.write_bytes(b"x" * 4096)
    os.truncate(HERE, 1024 * MIB)
    fd = os.open(HERE, os.O_RDWR)
    with mmap.mmap(fd, 0) as mapped:
        assert (mapped[0], mapped[100 * MIB], os.fstat(fd).st_blocks) == (ord("x"), 0, 8)
        assert os.lseek(fd, 0, os.SEEK_HOLE) == 4096
        mapped[4096] = mapped[500 * MIB] = 1
        hole = os.lseek(fd, 0, os.SEEK_HOLE)
        assert 4096 < hole < MIB
        mapped[300 * MIB] = 1
        assert [os.lseek(fd, at, os.SEEK_DATA) for at in (hole, 301 * MIB)] == [300 * MIB, 500 * MIB]


def cached_in_outage() -> None:
    """The test stops the node between the two lines."""
    HERE.write_bytes(b"x" * 1000)
    fd = os.open(HERE, os.O_RDWR)
    os.read(fd, 1000)
    with open(HERE, "ab", buffering=0) as appender:
        appender.write(b"y" * 10)
        os.fsync(appender)
    input("synced\n")
    print(os.fstat(fd).st_size, seek_end(fd), flush=True)


globals()[sys.argv[1]](*sys.argv[4:])
