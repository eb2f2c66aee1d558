#!/usr/bin/python3
"""Prints the process and the path of each open and read on a mount, including cached files and bind mounts. Run it as root.

It uses fanotify(7) in the mode that reports descriptors. fatrace asks for file handles instead, and fails with "No such device".
"""

import ctypes
import os
import signal
import struct
import sys

FAN_MARK_ADD, FAN_MARK_FILESYSTEM = 0x1, 0x100
FAN_ACCESS, FAN_OPEN = 0x1, 0x20
# The mask, descriptor and pid of a struct fanotify_event_metadata.
EVENT_FORMAT = "8xQii"
READ_BYTES = 4096


def watch(mountpoint: str) -> int:
    """Returns a descriptor from which the events of the mountpoint's filesystem can be read."""
    libc = ctypes.CDLL(None, use_errno=True)
    root = os.open(mountpoint, os.O_RDONLY)
    group = libc.fanotify_init(0, os.O_RDONLY)
    events = ctypes.c_uint64(FAN_ACCESS | FAN_OPEN)
    if group < 0 or libc.fanotify_mark(group, FAN_MARK_ADD | FAN_MARK_FILESYSTEM, events, root, None) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return group


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: log-reads.py MOUNTPOINT")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        group = watch(sys.argv[1])
    except OSError as error:
        sys.exit(f"{sys.argv[1]}: {error.strerror}; give a mountpoint, and run this as root")
    while True:
        for mask, fd, pid in struct.iter_unpack(EVENT_FORMAT, os.read(group, READ_BYTES)):
            if fd < 0:
                sys.exit("events were lost")
            print(pid, "read" if mask & FAN_ACCESS else "open", repr(os.readlink(f"/proc/self/fd/{fd}")), flush=True)
            os.close(fd)


if __name__ == "__main__":
    main()
