"""Checks a history of concurrent calls on one file against POSIX order.

A call must show each change that returned before it began. Calls that overlap in time may take effect in any order, and in parts.
Each written word names its call and its place in it, so a read tells whose bytes it got, and where an append has landed.
"""

from array import array
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import groupby

WORD = 8
# The high half of a word is the call's number, and the low half its index in the call.
HALF = 1 << 32


@dataclass
class Call:
    number: int
    mount: int
    name: str
    # Of ftruncate, fstat and lseek: the size. Of an append: None until a read has shown it.
    offset: int | None
    length: int
    began: float = 0
    returned: float = 0
    data: bytes = field(default=b"", repr=False)
    # Of a read: the mounts that were cut off during it, so that it may miss their writes.
    absent: tuple[int, ...] = ()

    @property
    def stop(self) -> int:
        return self.offset + self.length

    def content(self) -> bytes:
        return array("Q", range(self.number * HALF, self.number * HALF + self.length // WORD)).tobytes()

    def pieces(self) -> Iterator[tuple[int, int, int, int]]:
        """Of the data that was read: start, stop, the writer's number or 0 for zeros, and the offset at which that write starts."""
        words = enumerate(memoryview(self.data).cast("Q"), self.offset // WORD)
        start = self.offset
        for (number, origin), same in groupby((word // HALF, at - word % HALF) if word else (0, 0) for at, word in words):
            stop = start + WORD * len(list(same))
            yield start, stop, number, WORD * origin
            start = stop

    def __str__(self) -> str:
        return f"[{self.name} #{self.number} on mount {self.mount}, {self.offset}+{self.length}, {self.began:.4f} to {self.returned:.4f} s]"


class History:
    def __init__(self, calls: list[Call]) -> None:
        """The file starts empty. One call must read all of it after the last change."""
        calls = sorted(calls, key=lambda call: call.began)
        self.writes = {call.number: call for call in calls if call.name in ("pwrite", "append", "store")}
        self.truncates = [Call(0, 0, "create", 0, 0, -1, -1), *(call for call in calls if call.name == "ftruncate")]
        self.sizes = [call for call in calls if call.name in ("fstat", "lseek")]
        self.reads = [(call, list(call.pieces())) for call in calls if call.name in ("pread", "sendfile", "copy_file_range", "load")]
        for _, pieces in self.reads:
            for _, _, number, origin in pieces:
                if number in self.writes and self.writes[number].offset is None:
                    self.writes[number].offset = origin
        self.unseen = [write for write in self.writes.values() if write.offset is None]
        self.placed = [write for write in self.writes.values() if write.offset is not None]
        self.longest_first = sorted(self.placed + self.truncates, key=lambda change: -change.stop)

    def violations(self) -> Iterator[str]:
        for call in self.sizes + [write for write in self.placed if write.name == "append"]:
            yield from self.check_not_short(call, call.offset)
            yield from self.check_not_long(call, call.offset)
        for read, pieces in self.reads:
            if len(read.data) < read.length:
                yield from self.check_not_short(read, read.offset + len(read.data))
            if read.data:
                yield from self.check_not_long(read, read.offset + len(read.data))
            for piece in pieces:
                yield from self.check_piece(read, *piece)
        for append in self.unseen:
            if all(change.name == "append" or change.returned < append.began for change in self.longest_first):
                yield f"lost append: {append}"

    def kept(self, change: Call, call: Call) -> int:
        """The offset up to which no truncate can have undone the change before the call."""
        return min([change.stop, *(cut.stop for cut in self.truncates if cut.returned > change.began and cut.began < call.returned)])

    def may_move(self, change: Call, call: Call) -> bool:
        """Whether a size can include this append at another offset, because another mount's truncate overlaps both (SHARE-13)."""
        if change.name != "append" or call.name not in ("fstat", "lseek"):
            return False
        began, returned = max(change.began, call.began), min(change.returned, call.returned)
        return any(cut.mount != change.mount and cut.began < returned and began < cut.returned for cut in self.truncates)

    def check_not_short(self, call: Call, size: int) -> Iterator[str]:
        for change in self.longest_first:
            if change.stop <= size:
                return
            if change.returned < call.began and self.kept(change, call) > size and not self.may_move(change, call):
                yield f"early end: {call} met the end at {size}, after {change}"
                return

    def check_not_long(self, call: Call, size: int) -> Iterator[str]:
        cut = next(cut for cut in reversed(self.truncates) if cut.returned < call.began)

        def between(changes: list[Call]) -> Iterator[Call]:
            return (one for one in changes if one is not call and one.returned >= cut.began and one.began < call.returned)

        most = next(between(self.longest_first)).stop + sum(append.length for append in between(self.unseen))
        if size > most and size > most + sum(write.length for write in between(self.placed) if self.may_move(write, call)):
            yield f"late end: {call} found {size} bytes of at most {most}, after {cut}"

    def check_piece(self, read: Call, start: int, stop: int, number: int, origin: int) -> Iterator[str]:
        earlier = [write for write in self.placed if write.offset < stop and write.returned < read.began and start < write.stop]
        earlier = [write for write in earlier if write.mount not in read.absent]
        source = self.writes.get(number)
        if (number, origin) == (0, 0):
            missed = [write for write in earlier if self.kept(write, read) > max(start, write.offset)]
        elif source is None or source.offset != origin or source.stop < stop or source.began > read.returned:
            yield f"misplaced bytes: {read} got {start} to {stop} from a write at {origin}, which is {source}"
            return
        else:
            earlier += [cut for cut in self.truncates if cut.stop < stop and cut.returned < read.began]
            missed = [change for change in earlier if change.began > source.returned]
        if missed:
            yield f"old bytes: {read} got {start} to {stop} from {source or 'a hole'}, after {missed[-1]}"
