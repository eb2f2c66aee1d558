"""Does to one mount what sync(2) does, which would also flush the mounts of other test files. The arguments are the mount's pids."""
import contextlib
import ctypes
import os
import sys
from pathlib import Path

libc = ctypes.CDLL(None)


def detached_roots() -> list[Path]:
    """The descriptors of the detached filesystems, whose root has the path "/"."""
    roots = []
    for pid in sys.argv[1:]:
        with contextlib.suppress(OSError):
            for link in Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(OSError):
                    if link.readlink() == Path("/"):
                        roots.append(link)
    return roots


def visit(root: Path) -> bool:
    """Returns False if the filesystem has ended meanwhile."""
    try:
        fd = os.open(root, os.O_RDONLY)
    except OSError:
        return False
    result = libc.syncfs(fd)
    os.close(fd)
    return result == 0


# Like sync(2), this goes on to a filesystem that has appeared while it waited.
while roots := detached_roots():
    results = [visit(root) for root in roots]
    if results == [True] and len(detached_roots()) == 1:
        break
