"""Several clients work on the same directory, file or database at once, and the result is checked afterwards."""

import fcntl
import os
import sqlite3
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from multiprocessing.synchronize import Barrier
from pathlib import Path

from .workers import FORK, in_worker, in_workers

# Performs a client's operation with the given sequence number.
Operation = Callable[[int], object]
# MooseFS caches attributes for one second, so an earlier check could see an old size.
CACHE_SECONDS = 1.1
SQLITE_BUSY_SECONDS = 60


class Workload(ABC):
    """Every method receives the shared directory, as it appears on one of the mounts."""

    def prepare(self, directory: Path) -> None:
        (directory / "shared").touch()

    @abstractmethod
    def open(self, directory: Path, client: int) -> AbstractContextManager[Operation]: ...

    @abstractmethod
    def error(self, directory: Path, counts: Sequence[int]) -> str | None:
        """Says what is wrong with the result, given how many operations each client performed."""


def difference(what: str, found: Sequence[object], expected: Sequence[object]) -> str | None:
    if found == expected:
        return None
    return f"the {len(found)} {what} that are stored differ from the {len(expected)} that were written"


def operations(counts: Sequence[int]) -> list[tuple[int, int]]:
    return [(client, number) for client, count in enumerate(counts) for number in range(count)]


class Create(Workload):
    """Each operation creates a file of 1,000 bytes."""

    CONTENT = b"x" * 1000

    def prepare(self, directory: Path) -> None:
        """The directory starts empty."""

    @contextmanager
    def open(self, directory: Path, client: int) -> Iterator[Operation]:
        yield lambda number: (directory / f"{client}.{number}").write_bytes(self.CONTENT)

    def error(self, directory: Path, counts: Sequence[int]) -> str | None:
        found = sorted((path.name, path.stat().st_size) for path in directory.iterdir())
        expected = sorted((f"{client}.{number}", len(self.CONTENT)) for client, number in operations(counts))
        return difference("files", found, expected)


class Append(Workload):
    """Each operation appends a line of 100 bytes through a descriptor that stays open."""

    @staticmethod
    def line(client: int, number: int) -> bytes:
        return f"{client:03} {number:095}\n".encode()

    @contextmanager
    def open(self, directory: Path, client: int) -> Iterator[Operation]:
        with open(directory / "shared", "a+b", buffering=0) as file:
            yield lambda number: file.write(self.line(client, number))

    def error(self, directory: Path, counts: Sequence[int]) -> str | None:
        # The sort is stable, so each client's lines must be in the order in which it wrote them.
        found = sorted((directory / "shared").read_bytes().splitlines(keepends=True), key=lambda line: line[:3])
        return difference("lines", found, [self.line(*operation) for operation in operations(counts)])


@dataclass
class Counter(Workload):
    """Each operation locks the file, reads a number, writes the next number, and unlocks the file."""

    lock: Callable[[int, int], object]
    DIGITS = 16

    @contextmanager
    def open(self, directory: Path, client: int) -> Iterator[Operation]:
        with open(directory / "shared", "r+b", buffering=0) as file:
            yield lambda _number: self.increment(file.fileno())

    def increment(self, descriptor: int) -> None:
        self.lock(descriptor, fcntl.LOCK_EX)
        value = int(os.pread(descriptor, self.DIGITS, 0) or b"0")
        os.pwrite(descriptor, str(value + 1).zfill(self.DIGITS).encode(), 0)
        self.lock(descriptor, fcntl.LOCK_UN)

    def error(self, directory: Path, counts: Sequence[int]) -> str | None:
        value = int((directory / "shared").read_bytes() or b"0")
        return None if value == sum(counts) else f"the counter is {value} after {sum(counts)} increments"


class Sqlite(Workload):
    """Each operation inserts a row in a transaction of its own, with SQLite's default rollback journal."""

    @staticmethod
    def connect(directory: Path) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(directory / "shared", timeout=SQLITE_BUSY_SECONDS, isolation_level=None))

    def prepare(self, directory: Path) -> None:
        with self.connect(directory) as database:
            database.execute("CREATE TABLE operations (client, number)")

    @contextmanager
    def open(self, directory: Path, client: int) -> Iterator[Operation]:
        with self.connect(directory) as database:
            yield lambda number: database.execute("INSERT INTO operations VALUES (?, ?)", (client, number))

    def error(self, directory: Path, counts: Sequence[int]) -> str | None:
        with self.connect(directory) as database:
            if (verdict := database.execute("PRAGMA integrity_check").fetchone()[0]) != "ok":
                return f"the database is corrupt: {verdict}"
            return difference("rows", sorted(database.execute("SELECT * FROM operations")), operations(counts))


WORKLOADS: dict[str, Workload] = {
    "create": Create(),
    "append": Append(),
    "flock": Counter(fcntl.flock),
    "fcntl": Counter(fcntl.lockf),
    "sqlite": Sqlite(),
}


@dataclass
class Share:
    """What one client achieved. `seconds` includes closing the file, which may send buffered writes."""

    count: int
    seconds: float
    longest_seconds: float


@dataclass
class Outcome:
    """The shares of all clients, and what is wrong with the stored result, if anything."""

    shares: list[Share]
    error: str | None

    def rate(self) -> float:
        return sum(share.count for share in self.shares) / max(share.seconds for share in self.shares)

    def slowest_share(self) -> float:
        counts = [share.count for share in self.shares]
        return min(counts) * len(counts) / sum(counts)

    def longest_seconds(self) -> float:
        return max(share.longest_seconds for share in self.shares)


def work(workload: Workload, directory: Path, client: int, seconds: float, everyone: Barrier) -> Share:
    count, longest = 0, 0.0
    with workload.open(directory, client) as operation:
        everyone.wait()
        start = now = time.monotonic()
        while now - start < seconds:
            operation(count)
            before, now = now, time.monotonic()
            count, longest = count + 1, max(longest, now - before)
    return Share(count, time.monotonic() - start, longest)


def share(workload: Workload, directories: Sequence[Path], seconds: float) -> Outcome:
    """Runs one process for each entry of `directories`, which are the same empty directory on different mounts."""
    in_worker(partial(workload.prepare, directories[0]))
    everyone = FORK.Barrier(len(directories))
    shares = in_workers([partial(work, workload, path, n, seconds, everyone) for n, path in enumerate(directories)])
    time.sleep(CACHE_SECONDS)
    return Outcome(shares, in_worker(partial(workload.error, directories[0], [each.count for each in shares])))


def new_directory(mounts: Sequence[Path], name: str) -> list[Path]:
    """Creates a directory unless it exists, and returns its path on each mount."""
    in_worker(partial((mounts[0] / name).mkdir, exist_ok=True))
    return [mount / name for mount in mounts]
