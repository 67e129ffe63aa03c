"""The system calls that Python does not offer: io_uring, Linux's native AIO, and a mapping that exceeds its file."""

import ctypes
import errno
import mmap
import os
import struct

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.syscall.restype = ctypes.c_long
LIBC.mmap.restype = ctypes.c_long
LIBC.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
LIBC.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
LIBC.pwrite.restype = ctypes.c_ssize_t
LIBC.pwrite.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_long]

IO_URING_SETUP, IO_URING_ENTER = 425, 426
IORING_OP_READ, IORING_ENTER_GETEVENTS, IORING_OFF_CQ_RING, IORING_OFF_SQES = 22, 1, 0x8000000, 0x10000000
# The other 64-bit machines that Cairn runs on share the generic numbers.
IO_SETUP, IO_SUBMIT, IO_GETEVENTS = (206, 209, 208) if os.uname().machine == "x86_64" else (0, 2, 4)
IOCB_CMD_PREAD = 0


def checked(result: int) -> int:
    if result == -1:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def syscall(*arguments: int) -> int:
    while (result := LIBC.syscall(*map(ctypes.c_long, arguments))) == -1 and ctypes.get_errno() == errno.EINTR:
        pass
    return checked(result)


class Buffer:
    """Memory with a fixed address, which is aligned for O_DIRECT."""

    def __init__(self, length: int) -> None:
        self.memory = mmap.mmap(-1, length, mmap.MAP_PRIVATE)
        self.address = ctypes.addressof(ctypes.c_char.from_buffer(self.memory))

    def clear(self, length: int) -> None:
        """Keeps the bytes of an earlier read from passing for those of the next."""
        self.memory[:length] = bytes(length)

    def completed(self, result: int) -> bytes:
        if result < 0:
            raise OSError(-result, os.strerror(-result))
        return self.memory[:result]


class Uring:
    """An io_uring with one entry."""

    def __init__(self, longest: int) -> None:
        parameters = Buffer(120)
        self.ring = syscall(IO_URING_SETUP, 1, parameters.address)
        fields = struct.unpack("30I", parameters.memory)
        self.slots, self.results = fields[1], fields[25] // 4
        self.submitted, self.consumed, self.produced = fields[11] // 4, fields[20] // 4, fields[21] // 4
        self.submissions = memoryview(mmap.mmap(self.ring, mmap.PAGESIZE)).cast("i")
        self.completions = memoryview(mmap.mmap(self.ring, mmap.PAGESIZE, offset=IORING_OFF_CQ_RING)).cast("i")
        self.entry = mmap.mmap(self.ring, 64, offset=IORING_OFF_SQES)
        self.buffer = Buffer(longest)

    def read(self, file: int, offset: int, length: int) -> bytes:
        self.buffer.clear(length)
        self.entry[:] = struct.pack("BBHiQQI36x", IORING_OP_READ, 0, 0, file, offset, self.buffer.address, length)
        self.submissions[self.submitted] += 1
        head = self.completions[self.consumed]
        syscall(IO_URING_ENTER, self.ring, 1, 1, IORING_ENTER_GETEVENTS, 0, 0)
        while self.completions[self.produced] == head:
            syscall(IO_URING_ENTER, self.ring, 0, 1, IORING_ENTER_GETEVENTS, 0, 0)
        result = self.completions[self.results + head % self.slots * 4 + 2]
        self.completions[self.consumed] = head + 1
        return self.buffer.completed(result)


class Aio:
    """A context of the interface that libaio wraps, with one request at a time."""

    def __init__(self, longest: int) -> None:
        context = ctypes.c_ulong()
        syscall(IO_SETUP, 1, ctypes.addressof(context))
        self.context = context.value
        self.request, self.event, self.buffer = Buffer(64), Buffer(32), Buffer(longest)
        self.requests = ctypes.c_void_p(self.request.address)

    def read(self, file: int, offset: int, length: int) -> bytes:
        self.buffer.clear(length)
        self.request.memory[:] = struct.pack("16xH2xIQQq16x", IOCB_CMD_PREAD, file, self.buffer.address, length, offset)
        syscall(IO_SUBMIT, self.context, 1, ctypes.addressof(self.requests))
        while not syscall(IO_GETEVENTS, self.context, 1, 1, self.event.address, 0):
            pass
        return self.buffer.completed(struct.unpack("16xq8x", self.event.memory)[0])


class Mapping:
    """A shared mapping that only the kernel reads, so that a fault ends a copy instead of raising SIGBUS."""

    LENGTH = 1 << 30

    def __init__(self, file: int, protection: int) -> None:
        self.address = checked(LIBC.mmap(None, self.LENGTH, protection, mmap.MAP_SHARED, file, 0))

    def read(self, offset: int, length: int, sink: int) -> bytes:
        # With the same alignment on both sides, the copy ends exactly at the page that faults.
        at = offset % mmap.PAGESIZE
        copied = LIBC.pwrite(sink, self.address + offset, length, at)
        if copied == -1 and ctypes.get_errno() == errno.EFAULT:
            return b""
        return os.pread(sink, checked(copied), at)

    def close(self) -> None:
        checked(LIBC.munmap(self.address, self.LENGTH))
