"""One cycle of an installation's work: workload.py DIRECTORY CYCLE SEED. The same arguments give the same files."""

import os
import random
import sys
from pathlib import Path

PAGE_BYTES = 4096
DATABASE_PAGES = 1024


def write_small_files(directory: Path, dice: random.Random) -> None:
    """They are stored in the metadata database."""
    directory.mkdir(parents=True)
    for number in range(dice.randrange(180, 220)):
        (directory / str(number)).write_bytes(dice.randbytes(dice.randrange(20_000, 32_000)))


def overwrite_pages(path: Path, dice: random.Random) -> None:
    if not path.exists():
        path.write_bytes(dice.randbytes(DATABASE_PAGES * PAGE_BYTES))
    with path.open("r+b", 0) as file:
        for _ in range(dice.randrange(15, 30)):
            for page in dice.sample(range(DATABASE_PAGES), 100):
                os.pwrite(file.fileno(), dice.randbytes(PAGE_BYTES), page * PAGE_BYTES)
            os.fsync(file.fileno())


def main(root: Path, cycle: str, dice: random.Random) -> None:
    write_small_files(root / "small" / cycle, dice)
    overwrite_pages(root / "database", dice)
    cut = root / f"cut-{cycle}"
    cut.write_bytes(dice.randbytes(3 << 20))
    os.truncate(cut, dice.randrange(1, 100_000))


main(Path(sys.argv[1]), sys.argv[2], random.Random(sys.argv[3]))
