"""Creates the files that model_jobs.py reads. Arguments: DIRECTORY PERCENT, the second of the full size."""

import math
import sys
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from safetensors.numpy import save_file

MIB = 1 << 20
TENSOR_ROWS = 1024
COLUMNS = 16
# pyarrow's default for Parquet. A column of a row group then has 4 MiB.
GROUP_ROWS = 1 << 20
# Hugging Face's datasets write batches of 1,000 rows.
BATCH_ROWS = 1000
ROW_TOKENS = 256

directory, percent = Path(sys.argv[1]), int(sys.argv[2])
generator = np.random.default_rng(0)


def scaled(count: int) -> int:
    return math.ceil(count * percent / 100)


def numbers(count: int) -> np.ndarray:
    return generator.integers(1 << 32, size=count, dtype=np.uint32)


def tensor(mib: int) -> np.ndarray:
    return numbers(mib * MIB // 4).reshape(TENSOR_ROWS, -1)


def files(name: str, count: int, size: int) -> None:
    (directory / name).mkdir()
    for number in range(count):
        numbers(size // 4).tofile(directory / name / f"{number:05}")


save_file({f"layers.{layer}.up": tensor(32) for layer in range(scaled(8))}, directory / "dense.safetensors")
experts = {f"experts.{expert}.{part}": tensor(3) for expert in range(scaled(24)) for part in ("gate", "up", "down")}
save_file(experts, directory / "experts.safetensors")
files("shards", 64, scaled(8 * MIB))
files("clips", scaled(48), 1_500_000)

table = pa.table({f"column{column}": numbers(scaled(4 * GROUP_ROWS)) for column in range(COLUMNS)})
pq.write_table(table, directory / "table.parquet", row_group_size=GROUP_ROWS, use_dictionary=False, compression="none")

schema = pa.schema({"tokens": pa.list_(pa.uint32(), ROW_TOKENS)})
with pa.ipc.new_stream(str(directory / "dataset.arrow"), schema) as stream:
    for _ in range(scaled(256)):
        stream.write(pa.record_batch([pa.FixedSizeListArray.from_arrays(numbers(BATCH_ROWS * ROW_TOKENS), ROW_TOKENS)], schema=schema))
