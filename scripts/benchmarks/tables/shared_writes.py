"""Ranks write one new file. Prints the seconds from their common start to the last close.

Arguments: strided, random or append; the bytes of a write; the writes of a rank; and the file's path for each rank.
It prints "ready" when all have opened the file, and starts at the next line of input.
"""

import multiprocessing
import os
import random
import sys
import time

# A rank computes between the lines of a log. Without that, its mount would append all of them in one turn.
LINE_PAUSE_S = 0.02
PATTERN, LENGTH, WRITES, PATHS = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4:]
places = list(range(WRITES * len(PATHS)))
if PATTERN == "random":
    random.Random(1).shuffle(places)
records = [os.urandom(LENGTH) for _ in places]
context = multiprocessing.get_context("fork")
barrier = context.Barrier(len(PATHS) + 1, timeout=600)


def work(rank: int) -> None:
    file = os.open(PATHS[rank], os.O_WRONLY | os.O_APPEND if PATTERN == "append" else os.O_RDWR)
    barrier.wait()
    barrier.wait()
    for place in places[rank :: len(PATHS)]:
        # With O_APPEND, Linux ignores the offset.
        os.pwrite(file, records[place], place * LENGTH)
        if PATTERN == "append":
            time.sleep(LINE_PAUSE_S)
    os.close(file)


os.close(os.open(PATHS[0], os.O_WRONLY | os.O_CREAT | os.O_EXCL))
ranks = [context.Process(target=work, args=(rank,), daemon=True) for rank in range(len(PATHS))]
for process in ranks:
    process.start()
barrier.wait()
input("ready\n")
start = time.monotonic()
barrier.wait()
for process in ranks:
    process.join()
print(time.monotonic() - start, flush=True)

# The check's traffic must not count, so it waits for the end of the input.
sys.stdin.read()
with open(PATHS[-1], "rb") as written:
    stored = list(iter(lambda: written.read(LENGTH), b""))
if sorted(stored) != sorted(records) if PATTERN == "append" else stored != records:
    sys.exit(f"{PATHS[-1]}: its content differs from the records that were written")
