"""Holds the kernel lock of a directory or a file without any request that its mount could see."""

import ctypes
import fcntl
import mmap
import os
import platform
import select
import struct
import threading
from collections.abc import Callable

USERFAULTFD, GETDENTS64 = {"x86_64": (323, 217), "aarch64": (282, 61)}[platform.machine()]
UFFDIO_API, UFFDIO_REGISTER, UFFD_API, MODE_MISSING = 0xC018AA3F, 0xC020AA00, 0xAA, 1
# The size of the entry "." in a listing.
DOT_BYTES = 24
libc = ctypes.CDLL(None, use_errno=True)


class Blocker:
    """Lists a directory into a page whose fault stays unanswered until `release`, or writes that page to a file."""

    def __init__(self, path: str) -> None:
        self.faults = libc.syscall(USERFAULTFD, os.O_CLOEXEC | os.O_NONBLOCK)
        assert self.faults >= 0, os.strerror(ctypes.get_errno())
        self.page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
        address = ctypes.addressof(ctypes.c_char.from_buffer(self.page))
        fcntl.ioctl(self.faults, UFFDIO_API, struct.pack("QQQ", UFFD_API, 0, 0))
        fcntl.ioctl(self.faults, UFFDIO_REGISTER, struct.pack("QQQQ", address, mmap.PAGESIZE, MODE_MISSING, 0))
        if os.path.isdir(path):
            self.fd = os.open(path, os.O_RDONLY)
            # A listing's first request brings entries to cache, whose timeouts would start only at the release.
            assert libc.syscall(GETDENTS64, self.fd, ctypes.create_string_buffer(DOT_BYTES), DOT_BYTES) == DOT_BYTES
            self.caller = threading.Thread(target=libc.syscall, args=(GETDENTS64, self.fd, ctypes.c_void_p(address), mmap.PAGESIZE))
        else:
            self.fd = os.open(path, os.O_WRONLY)
            self.caller = threading.Thread(target=libc.write, args=(self.fd, ctypes.c_void_p(address), 1))
        self.caller.start()
        select.select([self.faults], [], [])

    def release(self) -> None:
        os.close(self.faults)
        self.caller.join()
        os.close(self.fd)


class Background:
    """A call in a thread of its own."""

    def __init__(self, call: Callable[[], object]) -> None:
        self.results: list[object] = []
        self.thread = threading.Thread(target=lambda: self.results.append(call()))
        self.thread.start()

    def result(self, seconds: float | None = None) -> object:
        self.thread.join(seconds)
        return self.results[0] if self.results else "waits"
