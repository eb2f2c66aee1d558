"""Makes large writes of every kind until its input ends, and checks them against a model. Prints each file's SHA-256 as sha256sum does."""

import hashlib
import mmap
import os
import random
import select
import sys

MIB = 1 << 20
FILE_MAX_BYTES = 12 * MIB
SIZES = [MIB, MIB, MIB, 16_384, 16_385, 32_768, 131_072, 700_001, 16]
choose = random.Random(int(sys.argv[1]))
NOISE = choose.randbytes(2 * MIB)


def noise(size: int) -> bytes:
    start = choose.randrange(MIB)
    return NOISE[start : start + size]


def write_file(name: str, appends: bool) -> bytearray:
    fd = os.open(name, os.O_RDWR | os.O_CREAT | os.O_TRUNC | (os.O_APPEND if appends else 0))
    model = bytearray()
    while len(model) < FILE_MAX_BYTES:
        data = noise(choose.choice(SIZES))
        at = len(model) if appends or choose.random() < 0.9 else choose.randint(0, len(model))
        assert os.pwrite(fd, data, at) == len(data)
        model[at : at + len(data)] = data
    if not appends:
        with mmap.mmap(fd, 0) as mapping:
            mapping[1000:301_000] = model[1000:301_000] = noise(300_000)
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    found = os.pread(fd, 2 * FILE_MAX_BYTES, 0)
    assert found == model, f"file {name}: read {len(found)} of {len(model)} bytes"
    os.close(fd)
    return model


def main() -> None:
    sums = []
    while not select.select([sys.stdin], [], [], 0)[0]:
        name = str(len(sums))
        sums.append(f"{hashlib.sha256(write_file(name, len(sums) % 2 == 1)).hexdigest()}  {name}")
        # This large request is no WRITE.
        value = noise(40_000)
        os.setxattr(name, "user.large", value)
        assert os.getxattr(name, "user.large") == value
        if "--delete-during-upload" in sys.argv:
            with open("doomed", "wb", buffering=0) as doomed:
                doomed.write(noise(MIB) * 5)
                os.unlink("doomed")
    print("\n".join(sums))


main()
