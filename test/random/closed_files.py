"""Checks for driver.py that, once stat has shown a closed file's attributes, they change only through a call."""

import ctypes
import os
import stat
import struct

libc = ctypes.CDLL(None, use_errno=True)
AT_EMPTY_PATH, AT_STATX_FORCE_SYNC, STATX_BASIC_STATS = 0x1000, 0x2000, 0x7FF
# From struct statx: the links, owner, mode, size, ctime and mtime. The blocks may change later on a local filesystem too.
FIELDS = struct.Struct("16x IIIH 10x Q 48x qI4x qI")
STATX_BYTES = 256
# These operations read, or go through a descriptor, so they change no closed file.
HARMLESS = {
    *("stat", "readdir", "readlink", "access", "getxattr", "listxattr", "content", "holes"),
    *("close", "fstat", "fchmod", "futimens", "pwrite", "pread", "ftruncate", "fallocate", "copy", "fsync"),
}


def attributes(fd: int, flags: int) -> tuple[int, ...]:
    result = ctypes.create_string_buffer(STATX_BYTES)
    if libc.statx(fd, b"", AT_EMPTY_PATH | flags, STATX_BASIC_STATS, result) != 0:
        raise OSError(ctypes.get_errno(), "statx")
    return FIELDS.unpack_from(result.raw)


class ClosedFiles:
    def __init__(self) -> None:
        self.shown: dict[int, tuple[int, ...]] = {}

    def close(self, fd: int, open_fds: list[int]) -> None:
        """Closes a descriptor, and watches its file unless one of the others has it open."""
        before = os.fstat(fd)
        is_last = all(os.fstat(other).st_ino != before.st_ino for other in open_fds)
        if not (is_last and stat.S_ISREG(before.st_mode) and before.st_nlink > 0):
            os.close(fd)
            return
        # Such a descriptor does not open the file.
        watched = os.open(f"/proc/self/fd/{fd}", os.O_PATH)
        os.close(fd)
        self.shown[watched] = attributes(watched, 0)

    def check_before(self, operation: str) -> None:
        """Compares the files with the mount's own attributes, and forgets them, if the operation may change them."""
        if operation in HARMLESS:
            return
        watched, self.shown = self.shown, {}
        try:
            for fd, shown in watched.items():
                present = attributes(fd, AT_STATX_FORCE_SYNC)
                assert present == shown, f"a closed file has changed without a call, from {shown} to {present}"
        finally:
            for fd in watched:
                os.close(fd)
