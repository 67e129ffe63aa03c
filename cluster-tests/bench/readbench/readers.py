"""The access patterns. Each checks every byte that it reads, at the same cost on any file system."""

import mmap
import os
import random
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

from .data import KIB, MIB, File

Item = TypeVar("Item")
# A file, an offset and a length.
Sample = tuple[File, int, int]


def drop_pages() -> None:
    """Drops the pages of all file systems. The kernel keeps its inodes, so clients keep their leases."""
    # A client writes to its disk cache in the background, and dirty pages cannot be dropped.
    time.sleep(0.5)
    os.sync()
    Path("/proc/sys/vm/drop_caches").write_text("1")


def shuffled(items: Sequence[Item], seed: int) -> list[Item]:
    return random.Random(seed).sample(items, len(items))


def samples_of(files: Sequence[File], length: int) -> list[Sample]:
    return [(file, *piece) for file in files for piece in file.pieces(length)]


def read_files(root: Path, files: Sequence[File]) -> None:
    for file in files:
        with open(f"{root}/{file.name}", "rb", buffering=0) as source:
            for offset, length in file.pieces(MIB):
                file.check(offset, length, source.read(length))


def read_streams(root: Path, files: Sequence[File], direct: bool) -> None:
    """Reads files of equal size from start to end, all at the same pace."""
    step, flags = 256 * KIB, os.O_RDONLY | (os.O_DIRECT if direct else 0)
    # O_DIRECT needs an aligned buffer.
    buffer = memoryview(mmap.mmap(-1, step))
    with ExitStack() as stack:
        sources = [stack.enter_context(open(os.open(root / file.name, flags), "rb", buffering=0)) for file in files]
        for offset, length in files[0].pieces(step):
            for file, source in zip(files, sources, strict=True):
                file.check(offset, length, buffer[: source.readinto(buffer)])


def read_records(root: Path, records: Sequence[Sample]) -> None:
    with ExitStack() as stack:
        files = {file for file, _, _ in records}
        sources = {file: stack.enter_context(open(root / file.name, "rb", buffering=0)) for file in files}
        for file, offset, length in records:
            file.check(offset, length, os.pread(sources[file].fileno(), length, offset))


def read_mapped(root: Path, samples: Sequence[Sample]) -> None:
    with ExitStack() as stack:
        mappings = {}
        for file in {file for file, _, _ in samples}:
            with open(root / file.name, "rb") as source:
                mappings[file] = stack.enter_context(mmap.mmap(source.fileno(), 0, prot=mmap.PROT_READ))
        for file, offset, length in samples:
            file.check(offset, length, mappings[file][offset : offset + length])
