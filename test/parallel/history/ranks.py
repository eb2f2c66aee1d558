"""Several processes on each mount use one growing file without taking turns. order_rules.py then checks their history.

Arguments: a seed, a mix of calls, the processes on each mount, the least number of calls of each, and the file's path on each mount.
Each line of input gets one line in response:

    progress           returns when each process has begun and finished another call
    disturb MOUNT...   these mounts are about to lose their connection or their process
    cut-off MOUNT...   these mounts are about to lose their ranges too
    recovered          they are back
    check              ends the processes, and responds with the violations as JSON
"""

import ctypes
import json
import mmap
import multiprocessing
import os
import random
import sys
import time
from collections.abc import Callable
from multiprocessing.connection import Connection

from order_rules import Call, History

# Records share pages and straddle them. The longest call is too large to be stored inline.
RECORD = 704
RECORDS_PER_CALL = 12 * [1] + [2, 7, 7, 50]
LOOKS = {"pread": 8, "fstat": 1, "lseek": 1, "sendfile": 1, "copy_file_range": 1}
MAPPED = ("store", "load")
# With their weights. A truncate or an overwrite can hide a fault, so some mixes have none.
MIXES = {
    "records": {"extend": 1, "pread": 2},
    "grid": {"extend": 1, "overwrite": 4},
    "queue": {"append": 1},
    "log": {"append": 8, **LOOKS},
    "all": {"extend": 5, "overwrite": 2, "append": 2, "ftruncate": 0.5, **LOOKS},
    # A truncate would raise SIGBUS in the mappings.
    "mapped": {"store": 6, "load": 6, "overwrite": 2, "extend": 1, "append": 0.5, **LOOKS, "pread": 3},
    # Each record has one writer, as in an array of results. So the stores of a mount that was cut off can be merged.
    "slots": {"store": 1, "load": 1, "pread": 0.5},
}
# The first size of a mapped file, and of its mappings. It ends within a page.
MAPPED_RECORDS = 200
# A call that takes longer counts as one that never ends.
HANG_S = 90
POLL_S = 0.02
# A mount that needs no other would otherwise fill the history while those wait.
PAUSE_MAX_S = 0.004
VIOLATIONS_SHOWN = 10
START = time.monotonic()
context = multiprocessing.get_context("fork")


def now() -> float:
    return time.monotonic() - START


class Board:
    """Shared by the processes, so that they aim at the end of the file and at each other's latest writes."""

    def __init__(self, ranks: int) -> None:
        self.end = context.Value("q")
        self.latest = context.RawArray("q", len(PATHS))
        self.counts = context.RawArray("q", ranks)
        self.running = [context.RawArray("c", 200) for _ in range(ranks)]
        self.returned = context.RawArray("d", ranks)
        self.is_ending = context.RawValue(ctypes.c_bool)

    def move_end(self, by: int) -> int:
        with self.end.get_lock():
            self.end.value = max(0, self.end.value + by)
            return self.end.value


class Rank:
    def __init__(self, index: int, board: Board) -> None:
        self.index, self.board, self.mount = index, board, index % len(PATHS)
        self.chance = random.Random(f"{SEED} {index}")
        path = PATHS[self.mount]
        self.file = os.open(path, os.O_WRONLY if MIX == "queue" else os.O_RDWR)
        self.appender = os.open(path, os.O_WRONLY | os.O_APPEND)
        self.copy = os.open(f"{path}.{index}", os.O_RDWR | os.O_CREAT)
        self.memory = os.memfd_create("sent")
        self.known_size = 0
        self.mapping = mmap.mmap(self.file, MAPPED_RECORDS * RECORD) if IS_MAPPED else None
        # Without read-ahead a mount holds single pages, and with it most of the file.
        if self.mapping is not None and self.chance.random() < 0.5:
            self.mapping.madvise(mmap.MADV_RANDOM)
        # A reader's pages are a mapping's too.
        self.source = os.open(path, os.O_RDONLY) if IS_MAPPED and self.chance.random() < 0.5 else os.dup(self.file)

    def choose(self) -> Call:
        board, chance = self.board, self.chance
        [name] = chance.choices(list(MIXES[MIX]), list(MIXES[MIX].values()))
        length = RECORD * chance.choice(RECORDS_PER_CALL)
        offset = chance.randrange(0, board.end.value + 1, RECORD)
        if name in ("extend", "append"):
            offset = board.move_end(length) - length
        elif name == "ftruncate":
            offset, length = board.move_end(RECORD * chance.randrange(-30, 10)), 0
        elif name in ("fstat", "lseek"):
            length = 0
        elif (name in LOOKS or name == "load") and chance.random() < 0.85:
            offset = board.latest[self.mount - chance.randrange(1, len(PATHS))]
        if name == "store" and MIX == "slots":
            offset, length = RECORD * chance.randrange(self.index, MAPPED_RECORDS, len(board.counts)), RECORD
        elif name in MAPPED:
            offset %= len(self.mapping)
            length = min(length, len(self.mapping) - offset)
        number = 1 + self.index + len(board.counts) * board.counts[self.index]
        return Call(number, self.mount, "pwrite" if name in ("extend", "overwrite") else name, offset, length)

    def perform(self, call: Call) -> None:
        match call.name:
            case "pwrite":
                assert os.pwrite(self.file, call.content(), call.offset) == call.length
            case "append":
                assert os.write(self.appender, call.content()) == call.length
            case "store":
                self.mapping[call.offset : call.stop] = call.content()
            case "load":
                call.data = self.mapping[call.offset : call.stop]
            case "ftruncate":
                os.ftruncate(self.file, call.offset)
            case "fstat":
                call.offset = os.fstat(self.file).st_size
            case "lseek":
                call.offset = os.lseek(self.file, 0, os.SEEK_END)
            case "pread":
                call.data = os.pread(self.source, call.length, call.offset)
            case "sendfile":
                self.transfer(call, self.memory, lambda at, count: os.sendfile(self.memory, self.source, at, count))
            case "copy_file_range":
                self.transfer(call, self.copy, lambda at, count: os.copy_file_range(self.source, self.copy, count, at))

    def transfer(self, call: Call, target: int, move: Callable[[int, int], int]) -> None:
        # SHARE-3: a call that starts at or beyond the size that its kernel saw last sends no request. Only a truncate lowers that size.
        if call.offset >= self.known_size or "ftruncate" in MIXES[MIX]:
            self.known_size = os.fstat(self.file).st_size
        done = os.lseek(target, 0, os.SEEK_SET)
        while done < call.length and (moved := move(call.offset + done, call.length - done)):
            done += moved
        call.data = os.pread(target, done, 0)

    def run(self) -> list[Call]:
        board, calls = self.board, []
        while len(calls) < int(CALLS) or not board.is_ending.value:
            call = self.choose()
            call.began = now()
            board.running[self.index].value = str(call).encode()
            self.perform(call)
            call.returned = board.returned[self.index] = now()
            if call.name in ("pwrite", "append", "store"):
                board.latest[self.mount] = call.offset
            if call.name == "append":
                call.offset = None
            calls.append(call)
            board.counts[self.index] += 1
            time.sleep(self.chance.random() * PAUSE_MAX_S)
        board.running[self.index].value = f"[fsync and close on mount {self.mount}]".encode()
        os.fsync(self.file)
        for descriptor in (self.file, self.source, self.appender, self.copy):
            os.close(descriptor)
        return calls


class Job:
    def __init__(self) -> None:
        count = int(RANKS_PER_MOUNT) * len(PATHS)
        self.board = Board(count)
        self.results: list[Connection] = []
        self.disturbances: list[tuple[list[int], float, float]] = []
        self.absences: list[tuple[list[int], float, float]] = []
        self.first_size = self.board.move_end(MAPPED_RECORDS * RECORD if IS_MAPPED else 0)
        with open(PATHS[0], "xb") as file:
            if IS_MAPPED:
                file.truncate(self.first_size)
        self.opened = context.Barrier(count, timeout=HANG_S)
        for index in range(count):
            result, sender = context.Pipe(duplex=False)
            context.Process(target=self.work, args=(index, sender), daemon=True).start()
            sender.close()
            self.results.append(result)

    def work(self, index: int, result: Connection) -> None:
        try:
            rank = Rank(index, self.board)
            self.opened.wait()
            result.send(rank.run())
        except (OSError, AssertionError) as error:
            result.send(f"error: {error!r} from {self.board.running[index].value.decode()}")

    def wait(self, calls: float) -> None:
        """Until each process has made so many more calls, has ended, or hangs."""
        board = self.board
        for index, before in enumerate(list(board.counts)):
            while board.counts[index] < before + calls and now() - board.returned[index] < HANG_S:
                if self.results[index].poll(POLL_S):
                    break

    def check(self) -> list[str]:
        self.board.is_ending.value = True
        self.wait(float("inf"))
        hangs = [f"hang: {running.value.decode()}" for running in self.board.running]
        results = [result.recv() if result.poll() else hang for result, hang in zip(self.results, hangs, strict=True)]
        if failures := [result for result in results if isinstance(result, str)]:
            return failures
        calls = [call for result in results for call in result]
        calls.append(Call(0, 0, "ftruncate", self.first_size, 0, -0.5, -0.5))
        # SHARE-14: other mounts continue without the stores of one that is cut off.
        for mounts, start, stop in self.absences:
            for call in calls:
                if call.mount not in mounts and call.began < stop and start < call.returned:
                    call.absent += tuple(mounts)
        # SHARE-10: until a mount is back, its kernel can serve pages and sizes from before the disturbance.
        for mounts, start, stop in self.disturbances:
            for call in calls:
                if (call.name in LOOKS or call.name == "load") and call.mount in mounts and start < call.began < stop:
                    call.began = start
        for mount, path in enumerate(PATHS):
            with open(path, "rb") as file:
                began, data = now(), file.read()
            calls.append(Call(0, mount, "pread", 0, len(data) + RECORD, began, now(), data))
        differences = [f"mount {call.mount} ends with other content" for call in calls[-len(PATHS) :] if call.data != data]
        return [*History(calls).violations(), *differences]


def main() -> None:
    job = Job()
    for line in sys.stdin:
        match line.split():
            case ["progress"]:
                job.wait(2)
            case ["disturb" | "cut-off" as event, *mounts]:
                disturbed, since, is_cut_off = [int(mount) for mount in mounts], now(), event == "cut-off"
            case ["recovered"]:
                if is_cut_off:
                    for mount in disturbed:
                        with open(PATHS[mount], "rb") as file:
                            os.fsync(file.fileno())
                    job.absences.append((disturbed, since, now()))
                job.disturbances.append((disturbed, since, now()))
            case ["check"]:
                print(json.dumps(job.check()[:VIOLATIONS_SHOWN]), flush=True)
                return
        print("ok", flush=True)


SEED, MIX, RANKS_PER_MOUNT, CALLS, *PATHS = sys.argv[1:]
IS_MAPPED = "store" in MIXES[MIX]
main()
