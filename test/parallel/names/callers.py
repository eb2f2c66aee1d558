"""Runs the calls of one job in concurrent processes, and records their times and results. callers.ts describes the JSON.

Each line of input is a job, and gets one line in response.
"""

import ctypes
import errno
import json
import multiprocessing
import os
import stat
import struct
import sys
import time
from collections import Counter
from collections.abc import Iterator
from itertools import pairwise
from multiprocessing.synchronize import Barrier

AT_FDCWD = -100
RENAME_FLAGS = {"rename": 0, "noreplace": 1, "exchange": 2}
OPEN_FLAGS = {"open": os.O_RDONLY, "create": os.O_WRONLY | os.O_CREAT, "excl": os.O_WRONLY | os.O_CREAT | os.O_EXCL}
# A later mtime is a reading of the clock, and no call's argument.
SET_MTIME_MAX_S = 1_000_000
# A history numbers its modes. Each gives the owner every right, so that an ordinary user's calls do not fail with EACCES.
MODES = [sticky | stat.S_IRWXU | others for sticky in (0, stat.S_ISVTX) for others in range(0o100)]
MODE_NUMBERS = {mode: number for number, mode in enumerate(MODES)}
# struct linux_dirent64 up to its name: the inode, the next offset, the record's length and the type.
DIRENT = struct.Struct("=QqHB")
DT_DIR = 4
# Other calls get this long between two parts of a slow listing.
LISTING_PAUSE_S = 0.002
FILLER = "filler-"
NAMES_SHOWN = 10
TICK_MS = 10
# A tick that is later than this shows that the machine did not run this process.
LATE_MS = 50
START = time.monotonic()
libc = ctypes.CDLL(None, use_errno=True)
context = multiprocessing.get_context("fork")


def now_ms() -> float:
    return 1000 * (time.monotonic() - START)


def attributes(seen: os.stat_result) -> dict:
    mtime = int(seen.st_mtime) if seen.st_mtime <= SET_MTIME_MAX_S else 0
    is_directory, mode = stat.S_ISDIR(seen.st_mode), MODE_NUMBERS.get(stat.S_IMODE(seen.st_mode), -1)
    return {"attributes": {"isDirectory": is_directory, "mode": mode, "links": seen.st_nlink, "mtime": mtime}}


def fillers(lasting: dict) -> list[str]:
    return [f"{FILLER}{number}" for number in range(lasting["fillers"])]


def read_slowly(fd: int, buffer_bytes: int, marks_ms: list[float]) -> Iterator[str]:
    """Adds the time after each part to `marks_ms`."""
    buffer = ctypes.create_string_buffer(buffer_bytes)
    os.lseek(fd, 0, os.SEEK_SET)
    while (length := libc.getdents64(fd, buffer, buffer_bytes)) > 0:
        records, at = buffer.raw, 0
        while at < length:
            _, _, size, kind = DIRENT.unpack_from(records, at)
            name = records[at + DIRENT.size : at + size].partition(b"\0")[0].decode()
            if name not in (".", ".."):
                yield name + "/" * (kind == DT_DIR)
            at += size
        marks_ms.append(now_ms())
        time.sleep(LISTING_PAUSE_S)
    if length < 0:
        raise OSError(ctypes.get_errno(), "getdents64")
    os.lseek(fd, 0, os.SEEK_SET)


def check_lasting(names: list[str], lasting: dict) -> dict:
    """The result of a listing, without the fillers."""
    counts, padding = Counter(names), fillers(lasting)
    wrong = [f"{name} {counts[name]} times" for name in lasting["names"] + padding if counts[name] != 1]
    if wrong:
        return {"error": f"{len(wrong)} names that exist throughout are not listed once: {', '.join(wrong[:NAMES_SHOWN])}"}
    return {"names": sorted((counts - Counter(padding)).elements())}


def build(root: str, tree: list[str], lasting: dict | None, is_flushed: bool) -> None:
    os.mkdir(root, MODES[0])
    for mode, path in enumerate(tree, 1):
        if path.endswith("/"):
            os.mkdir(f"{root}/{path}", MODES[mode])
        else:
            fd = os.open(f"{root}/{path}", OPEN_FLAGS["excl"], MODES[mode])
            # The trash treats empty files differently.
            os.write(fd, b"x" * (mode % 4))
            os.close(fd)
    for name in fillers(lasting) if lasting else []:
        os.mknod(f"{root}/{lasting['directory']}/{name}")
    if is_flushed:
        fd = os.open(root, os.O_RDONLY)
        os.fsync(fd)
        os.close(fd)


class Caller:
    def __init__(self, roots: list[str], lasting: dict | None, requests: list[dict]) -> None:
        self.roots, self.lasting = roots, lasting
        self.marks_ms: list[float] = []
        places = [(request["mount"], request.get(end, {})) for request in requests for end in ("at", "to")]
        used = {(mount, place["descriptor"]) for mount, place in places if "descriptor" in place}
        self.descriptors = {(mount, path): os.open(f"{roots[mount]}/{path}", os.O_DIRECTORY) for mount, path in sorted(used)}

    def resolve(self, mount: int, place: dict) -> tuple[str | int, int | None]:
        """A path and the descriptor that it starts from, or a descriptor alone."""
        if "descriptor" not in place:
            return os.path.normpath(f"{self.roots[mount]}/{place['path']}"), None
        fd = self.descriptors[mount, place["descriptor"]]
        return (place["path"], fd) if place["path"] else (fd, None)

    def call(self, request: dict) -> dict:
        kind, value = request["kind"], request.get("value", 0)
        value = value if kind == "utimens" else MODES[value]
        path, fd = self.resolve(request["mount"], request["at"])
        to, to_fd = self.resolve(request["mount"], request.get("to", request["at"]))
        if kind == "stat":
            return attributes(os.stat(path, dir_fd=fd))
        if kind == "list":
            names = self.listing(path, fd, request.get("bufferBytes"))
            directory = os.path.normpath(os.path.join(request["at"].get("descriptor", ""), request["at"]["path"]))
            return check_lasting(names, self.lasting) if self.lasting and directory == self.lasting["directory"] else {"names": names}
        if kind in OPEN_FLAGS:
            opened = os.open(path, OPEN_FLAGS[kind], value, dir_fd=fd)
            try:
                return {} if kind == "excl" else attributes(os.fstat(opened))
            finally:
                os.close(opened)
        if kind in RENAME_FLAGS:
            if libc.renameat2(fd or AT_FDCWD, path.encode(), to_fd or AT_FDCWD, to.encode(), RENAME_FLAGS[kind]) != 0:
                raise OSError(ctypes.get_errno(), kind)
            return {}
        {
            "mknod": lambda: os.mknod(path, stat.S_IFREG | value, dir_fd=fd),
            "link": lambda: os.link(path, to, src_dir_fd=fd, dst_dir_fd=to_fd),
            "unlink": lambda: os.unlink(path, dir_fd=fd),
            "mkdir": lambda: os.mkdir(path, value, dir_fd=fd),
            "rmdir": lambda: os.rmdir(path, dir_fd=fd),
            "chmod": lambda: os.chmod(path, value, dir_fd=fd),
            "utimens": lambda: os.utime(path, (value, value), dir_fd=fd),
        }[kind]()
        return {}

    def listing(self, path: str | int, fd: int | None, buffer_bytes: int | None) -> list[str]:
        # A descriptor is listed itself, and rewound afterwards.
        opened = path if isinstance(path, int) else os.open(path, os.O_DIRECTORY, dir_fd=fd)
        try:
            if buffer_bytes is not None:
                return sorted(read_slowly(opened, buffer_bytes, self.marks_ms))
            with os.scandir(opened) as entries:
                return sorted(entry.name + "/" * entry.is_dir(follow_symlinks=False) for entry in entries)
        finally:
            if opened != path:
                os.close(opened)


def work(job: dict, process: int, barrier: Barrier, begun_ms: ctypes.Array, results: int) -> None:
    if process == 0 and "setUp" in job:
        build(job["roots"][job["setUp"]["mount"]], job["setUp"]["tree"], job.get("lasting"), job["setUp"]["isFlushed"])
    barrier.wait()
    phases = job["processes"][process]
    caller = Caller(job["roots"], job.get("lasting"), [request for phase in phases for request in phase])
    for phase in phases:
        barrier.wait()
        for request in phase:
            begun_ms[process] = begin_ms = now_ms()
            try:
                result = caller.call(request)
            except OSError as error:
                result = {"error": errno.errorcode[error.errno]}
            call = {"endMs": now_ms(), "beginMs": begin_ms, "process": process, **request, **result}
            if caller.marks_ms:
                call["slowestPart"] = max(pairwise([begin_ms, *caller.marks_ms, call["endMs"]]), key=lambda part: part[1] - part[0])
                caller.marks_ms.clear()
            begun_ms[process] = 0
            os.write(results, json.dumps(call).encode() + b"\n")


def run(job: dict) -> dict:
    count = len(job["processes"])
    barrier, begun_ms = context.Barrier(count), context.RawArray("d", count)
    source, sink = os.pipe()
    os.set_blocking(source, False)
    children = [context.Process(target=work, args=(job, process, barrier, begun_ms, sink)) for process in range(count)]
    for child in children:
        child.start()
    output, pauses, silent_ms, is_over = b"", [], 0, False
    with open(source, "rb") as results, open(sink, "wb"):
        while not is_over and silent_ms < job["hangMs"]:
            due_ms = now_ms() + TICK_MS
            time.sleep(TICK_MS / 1000)
            if now_ms() > due_ms + LATE_MS:
                pauses.append([due_ms, now_ms()])
            statuses = [child.exitcode for child in children]
            is_over = None not in statuses or any(statuses)
            more = results.read() or b""
            output += more
            silent_ms = 0 if more else silent_ms + TICK_MS
    calls = [json.loads(line) for line in output.splitlines()]
    for process, child in enumerate(children):
        if begun_ms[process] > 0:
            requests = [request for phase in job["processes"][process] for request in phase]
            request = requests[sum(call["process"] == process for call in calls)]
            calls.append({**request, "process": process, "beginMs": begun_ms[process], "endMs": now_ms(), "error": "still running"})
        child.kill()
    return {"calls": calls, "pauses": pauses, "isComplete": statuses == [0] * count}


os.umask(0)
for line in sys.stdin:
    print(json.dumps(run(json.loads(line))), flush=True)
