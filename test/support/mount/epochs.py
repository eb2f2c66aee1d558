"""Compares the files of two directories, whole and in part, past the page cache, until a file exists."""

import errno
import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor

original, copy, threads, stop, *options = sys.argv[1:]
if "--nice" in options:
    os.nice(19)


def compare(name: str) -> None:
    with open(f"{original}/{name}", "rb") as file:
        expected = file.read()
    with open(f"{copy}/{name}", "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        for start, length in (0, len(expected) + 1), (random.Random(name).randrange(len(expected)), 40000):
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            file.seek(start)
            assert file.read(length) == expected[start : start + length], name


def check(name: str) -> None:
    try:
        compare(name)
    except OSError as error:
        if error.errno != errno.EIO or "--tolerate-eio" not in options:
            raise


with ThreadPoolExecutor(int(threads)) as pool:
    while list(pool.map(check, os.listdir(original))) and not os.path.exists(stop):
        pass
