"""The driver of mixed-operations.ts: every way to use a file, through descriptors that stay open on one or two mounts.

Each operation also runs on a local file, and the results must be equal. No operation calls fstat unless that is its purpose, because that
would repair the kernel's size of the file.
"""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import driver
from async_io import through_aio, through_uring
from driver import check, libc, pattern

KIB, MIB = 1 << 10, 1 << 20
MAPPED_BYTES = 256 * KIB
# Near the quota, there is space for the writeback of some pages, but none for one request of this size.
SPARE_BYTES, REFUSED_BYTES = 768 * KIB, MIB
# The space that the other mount keeps meanwhile.
SHARE_BYTES = 32 * MIB
KEEP_SIZE = 1
# A call this slow was in a deadlock, which a mount's probe would end after 15 s.
FROZEN_S = 14.5
libc.mmap.restype = ctypes.c_ssize_t
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64]
libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
# It starts before any file is open. A later child would close inherited descriptors, which writes their dirty pages back.
shell = subprocess.Popen(["sh"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


class Difference(Exception):
    """Its arguments are the results on the mount and on the local file."""


def require_equal(mounted: object, local: object) -> None:
    if mounted != local:
        raise Difference(mounted, local)


def run_in_shell(command: str) -> None:
    print(f"({command}) </dev/null >/dev/null; echo $?", file=shell.stdin, flush=True)
    require_equal(shell.stdout.readline(), "0\n")


def through_syscall(is_write: bool, fd: int, memory: mmap.mmap, offset: int) -> int:
    return os.pwrite(fd, memory, offset) if is_write else os.preadv(fd, [memory], offset)


ENGINES = {"sync": through_syscall, "aio": through_aio, "uring": through_uring}


@dataclass
class File:
    name: str
    local: int
    # The mounts that may write dirty pages back, which sets mtime.
    dirty_mounts: set[int] = field(default_factory=set)
    # The mounts that have opened the file for writing.
    writing_mounts: set[int] = field(default_factory=set)
    # By mount: the size up to which an application there knows the file to exist, and so may touch its mapping.
    known_size: list[int] = field(default_factory=lambda: [0, 0])
    # The mtime that utime has set, while no change has followed.
    set_mtime: int | None = None

    @property
    def size(self) -> int:
        return os.fstat(self.local).st_size

    def note_change(self) -> None:
        self.known_size = [min(known, self.size) for known in self.known_size]
        self.set_mtime = None

    def require_content(self, mount: int, found: bytes, offset: int, length: int) -> None:
        expected = os.pread(self.local, length, offset)
        require_equal(f"{len(found)} bytes", f"{len(expected)} bytes")
        if found == expected:
            return
        for at, (one, other) in enumerate(zip(found, expected, strict=True), offset):
            if one != other:
                raise Difference(f"{one} at {at} of {self.name} on mount {mount}", other)


@dataclass
class Handle:
    file: File
    mount: int
    flags: int
    fd: int
    local: int
    # Whether its mount may have had the file open with O_RDWR at its open, so that it may bypass the page cache (MAP-3).
    is_beside_mappable: bool
    # The address of its shared mapping.
    mapping: int | None = None

    @property
    def reads(self) -> bool:
        return self.flags & os.O_ACCMODE != os.O_WRONLY

    @property
    def writes(self) -> bool:
        return self.flags & os.O_ACCMODE != os.O_RDONLY

    @property
    def appends(self) -> bool:
        return self.flags & os.O_APPEND != 0

    def mapped(self, offset: int, length: int) -> tuple[int, int]:
        """The address and the length of a range in the mapping, as far as the file is known to reach."""
        if self.mapping is None:
            protection = mmap.PROT_READ | (mmap.PROT_WRITE if self.writes else 0)
            self.mapping = check(libc.mmap(None, MAPPED_BYTES, protection, mmap.MAP_SHARED, self.fd, 0))
        return self.mapping + offset, max(0, min(offset + length, self.file.known_size[self.mount], MAPPED_BYTES) - offset)

    def unmap(self) -> None:
        if self.mapping is not None:
            check(libc.munmap(self.mapping, MAPPED_BYTES))
        self.mapping = None

    def ask_size_if_unknown(self, end: int) -> None:
        """For the calls that the kernel ends at the size that it knows, without any request. LIMITS.md tells applications to do this."""
        if self.file.known_size[self.mount] < min(end, self.file.size):
            self.file.known_size[self.mount] = os.fstat(self.fd).st_size


class Sequence:
    """Each op_ method takes the handle in the operation's slot. It does nothing if that was not opened for such a call."""

    def __init__(self, roots: list[str], local: str) -> None:
        self.roots, self.local = roots, local
        self.files: dict[str, File] = {}
        self.handles: dict[tuple[int, int], Handle] = {}

    def run(self, name: str, via: int, slot: int, *arguments: object) -> None:
        if name == "open":
            self.open(via, slot, *arguments)
        elif name == "copy":
            self.copy(self.handles[via, slot], self.handles[via, arguments[0]], *arguments[1:])
        else:
            getattr(self, "op_" + name)(self.handles[via, slot], *arguments)

    def open(self, via: int, slot: int, name: str, flags: int) -> None:
        mount, path = via % len(self.roots), f"{self.local}/{name}"
        if (via, slot) in self.handles:
            self.close(self.handles.pop((via, slot)))
        if name not in self.files:
            self.files[name] = File(name, os.open(path, os.O_RDWR | os.O_CREAT, 0o644))
        file = self.files[name]
        fd = os.open(f"{self.roots[mount]}/{name}", flags | os.O_CREAT, 0o644)
        if flags & os.O_ACCMODE != os.O_RDONLY:
            file.writing_mounts.add(mount)
        is_beside_mappable = len(self.roots) > 1 and mount in file.writing_mounts and not flags & os.O_DIRECT
        self.handles[via, slot] = Handle(file, mount, flags, fd, os.open(path, flags & ~os.O_DIRECT), is_beside_mappable)
        if flags & os.O_TRUNC:
            file.note_change()
        file.known_size[mount] = file.size

    def close(self, handle: Handle) -> None:
        handle.unmap()
        os.close(handle.local)
        os.close(handle.fd)

    def finish(self) -> None:
        for handle in self.handles.values():
            self.op_fsync(handle)
        for file in self.files.values():
            for mount, root in enumerate(self.roots):
                with open(f"{root}/{file.name}", "rb") as opened:
                    file.require_content(mount, opened.read(), 0, file.size + 1)

    def clean_up(self) -> None:
        for handle in self.handles.values():
            with contextlib.suppress(OSError):
                self.close(handle)
        for file in self.files.values():
            os.close(file.local)
            for root in self.roots[0], self.local:
                os.unlink(f"{root}/{file.name}")

    def write(self, handle: Handle, engine: str, offset: int, data: bytes) -> int:
        with mmap.mmap(-1, len(data)) as memory:
            memory[:] = data
            count = ENGINES[engine](True, handle.fd, memory, offset)
        start = handle.file.size if handle.appends else offset
        os.pwrite(handle.local, data[:count], offset)
        self.note_write(handle, start, count)
        return count

    def note_write(self, handle: Handle, start: int, count: int) -> None:
        file = handle.file
        file.note_change()
        if not handle.appends or start == file.known_size[handle.mount]:
            file.known_size[handle.mount] = max(file.known_size[handle.mount], start + count)

    def op_write(self, handle: Handle, engine: str, offset: int, length: int, seed: int) -> None:
        if handle.writes:
            require_equal(self.write(handle, engine, offset, pattern(seed, length)), length)

    @contextlib.contextmanager
    def near_quota(self, mount: int) -> Iterator[None]:
        """Reserves all free space but SPARE_BYTES. A mount keeps released space for a while, so the other one secures its share first."""
        other = len(self.roots) - 1 - mount
        with self.reservation(other, "share", SHARE_BYTES if other != mount else 0), self.reservation(mount, "spare", SPARE_BYTES):
            ballast = self.reservation(mount, "ballast", sys.maxsize)
        with ballast:
            yield

    def reservation(self, mount: int, name: str, wanted: int) -> contextlib.ExitStack:
        """Reserves as much of `wanted` as is free, until the result is closed."""
        fd, reserved = os.open(f"{self.roots[mount]}/../{name}-{mount}", os.O_WRONLY | os.O_CREAT), 0
        for step in 128 * MIB, SHARE_BYTES, 8 * MIB, 2 * MIB, SPARE_BYTES, 256 * KIB:
            while reserved + step <= wanted and libc.fallocate(fd, KEEP_SIZE, reserved, step) == 0:
                reserved += step
        release = contextlib.ExitStack()
        release.callback(os.close, fd)
        release.callback(os.ftruncate, fd, 0)
        return release

    def op_write_over_quota(self, handle: Handle, engine: str, gap: int) -> None:
        """The kernel can send the start of the write as a request of its own, which then counts as a short write."""
        if not handle.writes:
            return
        handle.file.set_mtime = None
        with self.near_quota(handle.mount):
            try:
                self.write(handle, engine, handle.file.size + gap, pattern(1, REFUSED_BYTES))
            except OSError as error:
                require_equal(errno.errorcode[error.errno], "EDQUOT")
                MixedDriver.refusals += 1
        self.op_stat(handle)

    def op_read(self, handle: Handle, engine: str, offset: int, length: int) -> None:
        if not handle.reads:
            return
        if (handle.appends or not MixedDriver.mounts[handle.mount]["hasProbe"]) and engine != "sync":
            handle.ask_size_if_unknown(offset + length)
        elif handle.is_beside_mappable and engine != "sync":
            handle.ask_size_if_unknown(offset + 1)
        with mmap.mmap(-1, length) as memory:
            handle.file.require_content(handle.mount, memory[: ENGINES[engine](False, handle.fd, memory, offset)], offset, length)

    def transfer(self, source: Handle, offset: int, length: int, move: Callable[[int, int], int]) -> int:
        source.ask_size_if_unknown(offset + 1)
        done = 0
        while done < length and (moved := move(done, length - done)):
            done += moved
        return done

    def op_sendfile(self, handle: Handle, offset: int, length: int) -> None:
        if not handle.reads:
            return
        with open(os.memfd_create("sent"), "rb") as target:
            count = self.transfer(handle, offset, length, lambda done, rest: os.sendfile(target.fileno(), handle.fd, offset + done, rest))
            handle.file.require_content(handle.mount, os.pread(target.fileno(), count, 0), offset, length)

    def copy(self, source: Handle, target: Handle, start: int, to: int, length: int) -> None:
        overlaps = source.file is target.file and (abs(start - to) < length or start + length > source.file.size)
        if not source.reads or not target.writes or target.appends or overlaps:
            return
        count = self.transfer(source, start, length, lambda done, rest: os.copy_file_range(source.fd, target.fd, rest, start + done, to + done))
        require_equal(count, os.pwrite(target.local, os.pread(source.local, length, start), to))
        if count > 0:
            self.note_write(target, to, count)

    def op_store(self, handle: Handle, offset: int, length: int, seed: int) -> None:
        """A seed of 0 stores zeros."""
        if not (handle.reads and handle.writes):
            return
        file, (address, count) = handle.file, handle.mapped(offset, length)
        data = pattern(seed, count) if seed else bytes(count)
        ctypes.memmove(address, data, count)
        os.pwrite(file.local, data, offset)
        file.note_change()
        file.dirty_mounts.add(handle.mount)

    def op_load(self, handle: Handle, offset: int, length: int) -> None:
        if handle.reads:
            address, count = handle.mapped(offset, length)
            handle.file.require_content(handle.mount, ctypes.string_at(address, count), offset, count)

    def op_unmap(self, handle: Handle) -> None:
        handle.unmap()

    def op_fsync(self, handle: Handle) -> None:
        os.fsync(handle.fd)
        handle.file.dirty_mounts.discard(handle.mount)

    def op_truncate(self, handle: Handle, size: int) -> None:
        if handle.writes:
            for fd in handle.fd, handle.local:
                os.ftruncate(fd, size)
            handle.file.note_change()
            handle.file.known_size[handle.mount] = size

    def op_fallocate(self, handle: Handle, mode: int, offset: int, length: int) -> None:
        if handle.writes:
            for fd in handle.fd, handle.local:
                check(libc.fallocate(fd, mode, offset, length))
            handle.file.note_change()

    def op_chmod(self, handle: Handle, mode: int) -> None:
        for fd in handle.fd, handle.local:
            os.fchmod(fd, mode)

    def op_utime(self, handle: Handle, seconds: int) -> None:
        os.utime(handle.fd, (seconds, seconds))
        handle.file.set_mtime = seconds if handle.file.dirty_mounts <= {handle.mount} else None

    def op_stat(self, handle: Handle) -> None:
        file, found = handle.file, os.fstat(handle.fd)
        require_equal([found.st_size, found.st_mode], [file.size, os.fstat(file.local).st_mode])
        require_equal(found.st_mtime, file.set_mtime or found.st_mtime)
        file.known_size[handle.mount] = found.st_size
        # tar -S archives a file without blocks as one hole.
        if found.st_blocks == 0:
            file.require_content(handle.mount, bytes(file.size), 0, file.size)

    def op_seek_end(self, handle: Handle) -> None:
        require_equal(os.lseek(handle.fd, 0, os.SEEK_END), handle.file.size)
        handle.file.known_size[handle.mount] = handle.file.size

    def op_seek_data(self, handle: Handle, offset: int) -> None:
        try:
            data = os.lseek(handle.fd, offset, os.SEEK_DATA)
        except OSError as error:
            require_equal(errno.errorcode[error.errno], "ENXIO")
            data = max(offset, handle.file.size)
        handle.file.require_content(handle.mount, bytes(data - offset), offset, data - offset)

    def op_cp(self, handle: Handle) -> None:
        target = f"{self.local}.copy"
        run_in_shell(shlex.join(["cp", "--sparse=always", f"{self.roots[handle.mount]}/{handle.file.name}", target]))
        with open(target, "rb") as copy:
            handle.file.require_content(handle.mount, copy.read(), 0, handle.file.size + 1)

    def op_name_in_top(self, handle: Handle, call: str, is_followed: int) -> None:
        """Renames or links the file into the mount's top directory, and undoes that. A follower's seek holds the file's lock meanwhile."""
        root = self.roots[handle.mount]
        path, in_top, start = f"{root}/{handle.file.name}", f"{root}.top", time.monotonic()
        with ThreadPoolExecutor() as pool:
            seeking = pool.submit(self.op_seek_end, handle) if is_followed else None
            if call == "rename":
                os.rename(path, in_top)
                os.rename(in_top, path)
            else:
                os.link(path, in_top)
                os.unlink(in_top)
        require_equal("frozen" if time.monotonic() - start > FROZEN_S else "not frozen", "not frozen")
        if seeking is not None:
            seeking.result()

    def op_upgrade(self, handle: Handle) -> None:
        run_in_shell(MixedDriver.mounts[handle.mount]["upgrade"])
        # The new process has no space yet, and the other mount may keep all of it for some seconds: see near_quota.
        with open(f"{self.roots[handle.mount]}/../share-{handle.mount}", "wb") as share:
            while libc.fallocate(share.fileno(), KEEP_SIZE, 0, SHARE_BYTES) != 0:
                require_equal(errno.errorcode[ctypes.get_errno()], "EDQUOT")
                time.sleep(0.1)
            share.truncate(0)

    def op_flock(self, handle: Handle, takes: int) -> None:
        def attempt(fd: int) -> bool:
            return libc.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB if takes else fcntl.LOCK_UN) == 0

        require_equal(attempt(handle.fd), attempt(handle.local))


class MixedDriver(driver.Driver):
    refusals = 0
    # By mount: the shell command of its live upgrade, and whether it has a probe.
    mounts: tuple[dict, ...] = ({"hasProbe": True},) * 2

    def do_describe(self, *mounts: dict) -> None:
        MixedDriver.mounts = mounts

    def do_refusals(self) -> int:
        return MixedDriver.refusals

    def do_model(self, roots: list, ops: list[dict]) -> dict | None:
        """Returns the first difference. The files are compared and deleted at the end."""
        sequence = Sequence(*roots)
        index = 0
        try:
            for op in ops:
                sequence.run(op["do"], op.get("via", 0), *op["args"])
                index += 1
            sequence.finish()
        except (Difference, OSError) as error:
            results = error.args if isinstance(error, Difference) else [str(error), "no error"]
            return {"index": index, "op": [*ops, {"do": "finish"}][index], "results": results}
        finally:
            sequence.clean_up()
        return None


driver.main(MixedDriver())
