"""One process creates, examines, reads and removes many small files."""

import os
import sys
import time
from pathlib import Path

FILES = 2000
FILES_PER_DIRECTORY = 250
FILE_BYTES = 4096


def create(path: Path, content: bytes) -> None:
    with open(path, "xb", buffering=0) as file:
        file.write(content)


def stat(path: Path, content: bytes) -> None:
    if path.stat().st_size != len(content):
        sys.exit(f"WRONG RESULT: {path} does not have {len(content)} bytes.")


def read(path: Path, content: bytes) -> None:
    with open(path, "rb", buffering=0) as file:
        if file.read(2 * FILE_BYTES) != content:
            sys.exit(f"WRONG RESULT: {path} does not contain what was written.")


def remove(path: Path, _content: bytes) -> None:
    path.unlink()


def sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def rates(directory: Path) -> dict[str, float]:
    """Returns the files per second of each step. A step that changes files includes an fsync of their directories."""
    files = {directory / f"{number // FILES_PER_DIRECTORY}/{number}": os.urandom(FILE_BYTES) for number in range(FILES)}
    parents = sorted({path.parent for path in files})
    for parent in parents:
        parent.mkdir()
    result = {}
    for step in (create, stat, read, remove):
        start = time.monotonic()
        for path, content in files.items():
            step(path, content)
        if step in (create, remove):
            for parent in parents:
                sync_directory(parent)
        result[step.__name__] = FILES / (time.monotonic() - start)
    return result
