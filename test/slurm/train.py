#!/usr/bin/python3
"""The application of site.test.ts: train DATA RESULTS. It reads with several threads, as a data loader does, and saves checkpoints."""

import hashlib
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

LOADERS = 8
CHECKPOINTS = 2
CHECKPOINT_BYTES = 5_000_000

data, results = (Path(argument) for argument in sys.argv[1:])
job = os.environ["SLURM_JOB_ID"]


def load(path: Path) -> bytes:
    with path.open("rb") as file:
        sample = file.read()
        # A real dataset is larger than the page cache.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return sample


def epoch() -> str:
    with ThreadPoolExecutor(LOADERS) as pool:
        return hashlib.sha256(b"".join(pool.map(load, sorted((data / "train").iterdir())))).hexdigest()


def pause(step: str) -> None:
    """Lets the test look at the mounts."""
    Path(f"{job}.{step}").write_text(f"{data}\n")
    while not Path(f"{job}.{step}.seen").exists():
        time.sleep(0.05)


pause("started")
# The reader threads start in the background, so the test first waits until they serve.
while not Path(f"{job}.served").exists():
    epoch()
    time.sleep(0.5)
pause("warm")
print("epoch", epoch())
pause("read")
for number in range(CHECKPOINTS):
    weights = os.urandom(CHECKPOINT_BYTES)
    # Without fsync: the end of the job must store it.
    (results / f"checkpoint-{job}-{number}").write_bytes(weights)
    print("saved", hashlib.sha256(weights).hexdigest())
