"""Writes and reads files until standard input ends, while the test disturbs the mount.

Usage: workload.py PATH_PREFIX [--tolerate-eio]. Prints "ready" when its threads run, and at the end the number of calls that failed.
A wrong byte, or any error that is not tolerated, ends it with a traceback.
"""

import errno
import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")
THREADS = 3
RECORD_BYTES = 5_000
RECORDS = 8
# A pause after each round leaves the guest's only CPU time to start the next mount process.
PAUSE_S = 0.2

prefix = sys.argv[1]
tolerates_eio = "--tolerate-eio" in sys.argv
stop = threading.Event()
failures: list[OSError] = []


def retried(call: Callable[..., T], *args: object) -> T:
    """Every call that goes through here may be repeated, whether or not the failed attempt took effect."""
    while True:
        try:
            return call(*args)
        except OSError as error:
            if error.errno != errno.EIO or not tolerates_eio:
                raise
            failures.append(error)


def read_all(fd: int, size: int) -> bytes:
    """The kernel reports the failure of a later page as a short read. The rest of the file must follow."""
    data = retried(os.pread, fd, RECORDS * RECORD_BYTES, 0)
    while tolerates_eio and len(data) < size:
        failures.append(OSError(errno.EIO, "short read"))
        rest = retried(os.pread, fd, RECORDS * RECORD_BYTES, len(data))
        assert data and rest, f"the file ends at {len(data)} of {size} bytes"
        data += rest
    return data


def work(fd: int, started: threading.Event) -> None:
    records = [b""] * RECORDS
    step = 0
    while step < RECORDS or not stop.is_set():
        at = step % RECORDS
        records[at] = b"%09d\n" % step * (RECORD_BYTES // 10)
        assert retried(os.pwrite, fd, records[at], at * RECORD_BYTES) == RECORD_BYTES
        expected = b"".join(records)
        assert read_all(fd, len(expected)) == expected
        retried(os.fstatvfs, fd)
        if at == 0:
            retried(os.fsync, fd)
        step += 1
        if step % RECORDS == 0:
            started.set()
            stop.wait(PAUSE_S)
    os.close(fd)


with ThreadPoolExecutor(THREADS) as pool:
    events = [threading.Event() for _ in range(THREADS)]
    fds = [os.open(f"{prefix}-{i}", os.O_RDWR | os.O_CREAT) for i in range(THREADS)]
    workers = [pool.submit(work, fd, event) for fd, event in zip(fds, events)]
    for worker, event in zip(workers, events):
        worker.add_done_callback(lambda _, event=event: event.set())
        event.wait()
    print("ready", flush=True)
    sys.stdin.read()
    stop.set()
    for worker in workers:
        worker.result()
print(len(failures))
