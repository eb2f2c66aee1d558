"""
Runs one job of a language model. Arguments: DIRECTORY PERCENT JOB RANKS. Each rank is a process.
Prints the seconds from their common start to the last one's end, the bytes that they used, a checksum of what they read,
and the bytes of an Arrow file that the filesystem has delivered to the kernel.
"""

import ctypes
import json
import math
import mmap
import multiprocessing
import os
import random
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from safetensors import safe_open

MIB = 1 << 20
SAMPLE_BYTES = 16384
SAMPLES_PER_RANK = 32
RANK_TENSORS = 8
DIRECT_WRITES = 6
# Ten round trips to the store, in which the kernel's read-ahead ends.
READ_AHEAD_SECONDS = 0.2
# The bytes that were used, and their checksum.
Used = tuple[int, int]

directory, percent, job, ranks = Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3], int(sys.argv[4])
context = multiprocessing.get_context("fork")
barrier = context.Barrier(ranks)
started = 0.0
# The file stays mapped until its pages are counted, because opening it again may drop them.
arrow_file: pa.Buffer | None = None


def scaled(count: int) -> int:
    return math.ceil(count * percent / 100)


def start() -> None:
    """Starts the clock when all ranks are ready. A job that prepares data calls it again."""
    global started
    barrier.wait()
    started = time.monotonic()


def total(parts: Iterable[Used]) -> Used:
    sizes, checksums = zip(*parts)
    return sum(sizes), sum(checksums)


def use(pieces: Iterable[bytes | np.ndarray]) -> Used:
    arrays = (np.frombuffer(piece, np.uint32) for piece in pieces)
    return total((array.nbytes, int(array.sum(dtype=np.uint32))) for array in arrays)


def stream(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        yield from iter(lambda: file.read(MIB), b"")


def slices(name: str, rank: int) -> Iterator[np.ndarray]:
    with safe_open(directory / name, "numpy") as file:
        names = file.keys()
        for key in names:
            tensor = file.get_slice(key)
            rows = tensor.get_shape()[0] // ranks
            yield tensor[rank * rows : (rank + 1) * rows]


def in_model_order() -> Iterator[np.ndarray]:
    """The file is sorted by name, so expert 10 precedes expert 2."""
    with safe_open(directory / "experts.safetensors", "numpy") as file:
        for expert in range(len(file.keys()) // 3):
            for part in "gate", "up", "down":
                yield file.get_tensor(f"experts.{expert}.{part}")


def one_file(_: int) -> Used:
    """The ranks share the page cache, so the file counts once."""
    size, checksum = use(stream(directory / "dense.safetensors"))
    return size // ranks, checksum


def streams(rank: int) -> Used:
    paths = sorted((directory / "shards").iterdir())[rank::ranks]
    with ThreadPoolExecutor(len(paths)) as threads:
        return total(threads.map(lambda path: use(stream(path)), paths))


def samples(rank: int, is_mapped: bool) -> Iterator[bytes]:
    """All large files serve as tokens, so that few samples are near an earlier one."""
    descriptors = [os.open(path, os.O_RDONLY) for path in sorted(directory.glob("[a-z]*.*"))]
    files = [(fd, mmap.mmap(fd, 0, prot=mmap.PROT_READ)) for fd in descriptors]
    order = random.Random(rank)
    for fd, mapping in order.choices(files, k=scaled(SAMPLES_PER_RANK)):
        at = order.randrange(len(mapping) // SAMPLE_BYTES) * SAMPLE_BYTES
        yield mapping[at : at + SAMPLE_BYTES] if is_mapped else os.pread(fd, SAMPLE_BYTES, at)


def columns(_: int) -> Used:
    table = pq.ParquetFile(directory / "table.parquet", pre_buffer=True).read(["column3", "column11"])
    return use(chunk.to_numpy() for column in table.columns for chunk in column.chunks)


def open_arrow(_: int) -> Used:
    """It reads only the header of each batch, but all of the table counts as used."""
    global arrow_file
    arrow_file = pa.memory_map(str(directory / "dataset.arrow")).read_buffer()
    table = pa.ipc.open_stream(arrow_file).read_all()
    return table.get_total_buffer_size(), table.num_rows


def cached_bytes(mapping: pa.Buffer) -> int:
    time.sleep(READ_AHEAD_SECONDS)
    pages = (ctypes.c_ubyte * math.ceil(mapping.size / mmap.PAGESIZE))()
    assert ctypes.CDLL(None).mincore(ctypes.c_void_p(mapping.address), ctypes.c_size_t(mapping.size), pages) == 0
    return mmap.PAGESIZE * sum(page & 1 for page in pages)


def save(rank: int, sizes: list[int], flags: int) -> Used:
    """The data is new in each run, so that none is deduplicated. A mapping is aligned for O_DIRECT."""
    buffers = [mmap.mmap(-1, size) for size in sizes]
    for buffer in buffers:
        buffer.write(np.random.default_rng().bytes(len(buffer)))
    path = directory / f"rank-{rank}-{time.time_ns()}"
    start()
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | flags)
    for buffer in buffers:
        assert os.write(fd, buffer) == len(buffer)
    os.fsync(fd)
    os.close(fd)
    return path.stat().st_size, 0


JOBS: dict[str, Callable[[int], Used]] = {
    "dense-slices": lambda rank: use(slices("dense.safetensors", rank)),
    "expert-slices": lambda rank: use(slices("experts.safetensors", rank)),
    "ranks-one-file": one_file,
    "model-order": lambda _: use(in_model_order()),
    "64-streams": streams,
    "files-1.5m": lambda _: use(path.read_bytes() for path in sorted((directory / "clips").iterdir())),
    "samples-pread": lambda rank: use(samples(rank, False)),
    "samples-mmap": lambda rank: use(samples(rank, True)),
    "samples-mmap-prolog": lambda rank: use(samples(rank, True)),
    "parquet-columns": columns,
    "arrow-open": open_arrow,
    # A header before each tensor, as torch.save writes them.
    "save-ranks": lambda rank: save(rank, [128, 5 * MIB] * scaled(RANK_TENSORS), 0),
    "save-direct": lambda rank: save(rank, [16 * MIB] * scaled(DIRECT_WRITES), os.O_DIRECT),
}


def run(rank: int) -> tuple[float, float, Used, int]:
    start()
    used = JOBS[job](rank)
    ended = time.monotonic()
    return started, ended, used, 0 if arrow_file is None else cached_bytes(arrow_file)


with ProcessPoolExecutor(ranks, context) as processes:
    starts, ends, parts, delivered = zip(*processes.map(run, range(ranks)))
size, checksum = total(parts)
print(json.dumps({"seconds": max(ends) - min(starts), "bytes": size, "checksum": checksum, "delivered": sum(delivered)}))
