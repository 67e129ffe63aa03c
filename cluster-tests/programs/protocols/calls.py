"""System calls without Python's buffers, and contents that show where they belong."""

import contextlib
import ctypes
import os
from collections.abc import Iterator

from tally import require

LIBC = ctypes.CDLL(None, use_errno=True)
AT_FDCWD = -100
RENAME_NOREPLACE = 1
RENAME_EXCHANGE = 2
# The length of a line of `text()`. It divides the size of a page.
LINE = 16


@contextlib.contextmanager
def opened(path: str, flags: int = os.O_RDONLY) -> Iterator[int]:
    file = os.open(path, flags, 0o644)
    try:
        yield file
    finally:
        os.close(file)


def write_all(file: int, data: bytes) -> None:
    require(os.write(file, data) == len(data), "a short write")


def write(path: str, data: bytes, flags: int = os.O_TRUNC, syncs: bool = False) -> None:
    with opened(path, os.O_WRONLY | os.O_CREAT | flags) as file:
        write_all(file, data)
        if syncs:
            os.fsync(file)


def read_all(file: int) -> bytes:
    return b"".join(iter(lambda: os.read(file, 1 << 17), b""))


def read(path: str) -> bytes:
    with opened(path) as file:
        return read_all(file)


def exists(path: str) -> bool:
    """Unlike `os.path.exists()`, this hides no error."""
    try:
        os.lstat(path)
    except FileNotFoundError:
        return False
    return True


def renameat2(source: str, target: str, flags: int) -> None:
    if LIBC.renameat2(AT_FDCWD, os.fsencode(source), AT_FDCWD, os.fsencode(target), flags):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), source, None, target)


def text(version: int, lines: int, first: int = 0) -> bytes:
    """Returns lines that each have the version and their own number."""
    return b"".join(b"%07d %07d\n" % (version, line) for line in range(first, first + lines))


def version_of(data: bytes, lines: int) -> int:
    """Requires a complete `text()`."""
    require(b"\0" not in data, "zeros in a complete file", f"{data.count(0)} of {len(data)} bytes")
    require(len(data) == lines * LINE, "a complete file has the wrong length", f"{len(data)}, not {lines * LINE}")
    require(data == text(int(data[:7]), lines), "a complete file has wrong bytes", data[:64])
    return int(data[:7])


def require_lines(data: bytes, first: int = 0) -> None:
    """Requires lines of `text()` in their places. They may be of several versions."""
    require(b"\0" not in data, "zeros that nobody wrote", f"{data.count(0)} of {len(data)} bytes")
    numbers = [b"%07d" % line for line in range(first, first + len(data) // LINE)]
    require(len(data) % LINE == 0 and data.split()[1::2] == numbers, "bytes that nobody wrote there", data[:64])
