"""Writes data sets that neither deduplicate nor compress, and checks any of their ranges with one comparison.

Each file is a different section of one endless stream, which repeats random bytes with an odd period of about 16 MiB.
Files and blocks start at multiples of 4 KiB in the stream, so no two blocks are equal within its first 64 GiB.
"""

import os
import random
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

KIB = 1 << 10
MIB = 1 << 20
PAGE = 4 * KIB
PERIOD = 16 * MIB - 3
FILES_PER_DIRECTORY = 1000
# The second copy lets a range cross the end of the period.
NOISE = random.Random(0).randbytes(PERIOD) * 2


@dataclass(frozen=True)
class File:
    """A file's path below the root of a data set, and the section of the stream that it contains."""

    name: str
    size: int
    position: int

    def check(self, offset: int, length: int, data: bytes | memoryview) -> None:
        if len(data) != length or not NOISE.startswith(data, (self.position + offset) % PERIOD):
            sys.exit(f"{self.name}: the {length} bytes at offset {offset} are wrong")

    def pieces(self, length: int) -> list[tuple[int, int]]:
        """Divides the file into ranges, and returns the offset and length of each."""
        return [(offset, min(length, self.size - offset)) for offset in range(0, self.size, length)]


class Stream:
    """Hands out sections of the stream that no file has used yet."""

    def __init__(self) -> None:
        self.position = 0

    def file(self, name: str, size: int) -> File:
        file = File(name, size, self.position)
        self.position += -(-size // PAGE) * PAGE
        return file

    def files(self, directory: str, count: int, size: int) -> list[File]:
        return [self.file(f"{directory}/{number // FILES_PER_DIRECTORY}/{number}", size) for number in range(count)]


def total_bytes(files: Iterable[File]) -> int:
    return sum(file.size for file in files)


def write(root: Path, files: list[File]) -> None:
    """Creates the files or overwrites them in place. The last file is synced, and an unmount stores the others."""
    for directory in {(root / file.name).parent for file in files}:
        directory.mkdir(parents=True, exist_ok=True)
    for file in files:
        with open(os.open(root / file.name, os.O_WRONLY | os.O_CREAT, 0o644), "wb") as output:
            for offset, length in file.pieces(MIB):
                start = (file.position + offset) % PERIOD
                output.write(memoryview(NOISE)[start : start + length])
            if file is files[-1]:
                output.flush()
                os.fsync(output.fileno())
