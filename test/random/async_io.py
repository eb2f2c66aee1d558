"""One read or write through Linux AIO or io_uring, which Python does not offer. Each returns the count, or raises OSError."""

import ctypes
import functools
import mmap
import os
import platform
import struct

libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = ctypes.c_long

# From asm/unistd_64.h, asm-generic/unistd.h, linux/aio_abi.h and linux/io_uring.h.
IO_SETUP, IO_SUBMIT, IO_GETEVENTS = (206, 209, 208) if platform.machine() == "x86_64" else (0, 2, 4)
IO_URING_SETUP, IO_URING_ENTER = 425, 426
IOCB = struct.Struct("16xH2xIQQq16x")
IO_EVENT = struct.Struct("16xq8x")
IORING_OP_READ, IORING_OP_WRITE, IORING_OP_FTRUNCATE = 22, 23, 55
IORING_ENTER_GETEVENTS = 1
IORING_OFF_SQES = 0x10000000
# Of struct io_uring_params: cq_entries, and the offsets of the submission queue's tail, the completion queue's head, and its entries.
RING_PARAMETERS = struct.Struct("4xI36xI32xI16xI16x")
SQE = struct.Struct("B3xiqQI36x")
CQE = struct.Struct("8xi4x")


def checked(result: int) -> int:
    if result < 0:
        raise OSError(-result, os.strerror(-result))
    return result


def syscall(*arguments: int) -> int:
    result = libc.syscall(*map(ctypes.c_long, arguments))
    return checked(-ctypes.get_errno() if result < 0 else result)


def address_of(memory: mmap.mmap | bytearray) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))


@functools.cache
def aio_context() -> int:
    context = ctypes.c_ulong()
    syscall(IO_SETUP, 1, ctypes.addressof(context))
    return context.value


def through_aio(is_write: bool, fd: int, memory: mmap.mmap, offset: int) -> int:
    request, event = bytearray(IOCB.pack(is_write, fd, address_of(memory), len(memory), offset)), bytearray(IO_EVENT.size)
    requests = ctypes.c_void_p(address_of(request))
    syscall(IO_SUBMIT, aio_context(), 1, ctypes.addressof(requests))
    syscall(IO_GETEVENTS, aio_context(), 1, 1, address_of(event), 0)
    return checked(*IO_EVENT.unpack(event))


@functools.cache
class Ring:
    """The process's io_uring, with one submission entry."""

    def __init__(self) -> None:
        parameters = bytearray(RING_PARAMETERS.size)
        self.fd = syscall(IO_URING_SETUP, 1, address_of(parameters))
        self.completions, self.tail_at, self.head_at, self.completions_at = RING_PARAMETERS.unpack(parameters)
        self.queues = mmap.mmap(self.fd, self.completions_at + self.completions * CQE.size)
        self.submission = mmap.mmap(self.fd, SQE.size, offset=IORING_OFF_SQES)
        self.count = 0

    def run(self, entry: bytes) -> int:
        self.submission[:] = entry
        struct.pack_into("I", self.queues, self.tail_at, self.count + 1)
        syscall(IO_URING_ENTER, self.fd, 1, 1, IORING_ENTER_GETEVENTS, 0, 0)
        [result] = CQE.unpack_from(self.queues, self.completions_at + self.count % self.completions * CQE.size)
        self.count += 1
        struct.pack_into("I", self.queues, self.head_at, self.count)
        return checked(result)


def through_uring(is_write: bool, fd: int, memory: mmap.mmap, offset: int) -> int:
    return Ring().run(SQE.pack(IORING_OP_WRITE if is_write else IORING_OP_READ, fd, offset, address_of(memory), len(memory)))


def truncate_through_uring(fd: int, size: int) -> int:
    """Needs Linux 6.9."""
    return Ring().run(SQE.pack(IORING_OP_FTRUNCATE, fd, size, 0, 0))
