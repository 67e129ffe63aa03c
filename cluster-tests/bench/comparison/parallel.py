"""Several clients work at once, in the shapes of the IO500 benchmark and of a job that somebody watches.

A phase that writes runs for a fixed time. Each client then checks all that its neighbor has written. A figure is the
sum over the clients.
"""

import os
import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.synchronize import Barrier, Event
from pathlib import Path

from .sharing import CACHE_SECONDS
from .small_files import sync_directory
from .table import Figure, Wrong
from .workers import FORK, in_worker, in_workers

CLIENTS = 4
SECONDS = 4
# A phase that follows a neighbor is timed for at most this long. The rest is checked afterwards.
FOLLOWING_SECONDS = 4 * SECONDS
LOOK_SECONDS = 0.2
MIB = 1 << 20
RECORD_BYTES = 47008
SMALL_BYTES = 3901
LINE_BYTES = 100
SEGMENT_BYTES = 1 << 36
NOISE = random.Random(1).randbytes(2 * MIB)

# Performs the operation with the given sequence number, and returns whether its result was right.
Step = Callable[[int], bool]
# Provides the steps for the data of one client, on a mount. Leaving the context is part of the measured time.
Phase = Callable[[Path, int], AbstractContextManager[Step]]
# The label and the value of each figure.
Rates = Iterator[tuple[str, Figure]]


@dataclass
class Contents:
    """No two records are equal, not even in different runs, and none can be compressed."""

    size: int
    salt: bytes = field(default_factory=partial(os.urandom, 4))

    def of(self, client: int, number: int) -> bytes:
        start = (client * 7919 + number * 104729) % MIB
        return b"%4s%3d%8d\n" % (self.salt, client, number) + NOISE[start : start + self.size - 16]


@dataclass
class Share:
    """What one client has done in a phase."""

    count: int
    seconds: float
    wrong: int


def is_wrong(step: Step, number: int) -> bool:
    try:
        return not step(number)
    except FileNotFoundError:
        return True


def work(phase: Phase, mount: Path, client: int, limit: int | None, everyone: Barrier) -> Share:
    count = wrong = 0
    everyone.wait()
    start = time.monotonic()
    end = start + (SECONDS if limit is None else FOLLOWING_SECONDS)
    with phase(mount, client) as step:
        while count != limit and time.monotonic() < end:
            wrong += is_wrong(step, count)
            count += 1
    return Share(count, time.monotonic() - start, wrong)


def together(mounts: Sequence[Path], phase: Phase, written: Sequence[Share] | None = None) -> list[Share]:
    """Runs a phase on all mounts. With `written`, each mount works on the data of its neighbor."""
    everyone = FORK.Barrier(len(mounts))
    tasks = []
    for index, mount in enumerate(mounts):
        client = (index + 1) % len(mounts) if written else index
        tasks.append(partial(work, phase, mount, client, written[client].count if written else None, everyone))
    return in_workers(tasks)


def count_wrong(phase: Phase, mount: Path, client: int, numbers: range) -> int:
    with phase(mount, client) as step:
        return sum(is_wrong(step, number) for number in numbers)


def verify(mounts: Sequence[Path], phase: Phase, written: Sequence[Share]) -> list[Share]:
    """Reads the neighbors' data, and then also what the time limit has left out."""
    shares, tasks = together(mounts, phase, written), []
    for index, share in enumerate(shares):
        client = (index + 1) % len(mounts)
        tasks.append(partial(count_wrong, phase, mounts[index], client, range(share.count, written[client].count)))
    for share, wrong in zip(shares, in_workers(tasks), strict=True):
        share.wrong += wrong
    return shares


def rate(shares: Sequence[Share], unit: float = 1) -> Figure:
    if wrong := sum(share.wrong for share in shares):
        return Wrong(f"{wrong} files or records are missing or differ from what was written")
    return unit * sum(share.count for share in shares) / max(share.seconds for share in shares)


def small_files(directory: Callable[[int], str], mounts: Sequence[Path]) -> Rates:
    """`directory` names the directory of each client."""
    contents = Contents(SMALL_BYTES)

    def phase(action: Callable[[Path, bytes], bool], is_synced: bool = False) -> Phase:
        @contextmanager
        def steps(mount: Path, client: int) -> Iterator[Step]:
            parent = mount / directory(client)
            yield lambda number: action(parent / f"file.{client}.{number}", contents.of(client, number))
            if is_synced:
                sync_directory(parent)

        return steps

    def remove(path: Path, _content: bytes) -> bool:
        path.unlink()
        return True

    for client, mount in enumerate(mounts):
        in_worker(partial((mount / directory(client)).mkdir, exist_ok=True))
    written = together(mounts, phase(lambda path, content: path.write_bytes(content) == SMALL_BYTES, is_synced=True))
    yield "create, per second", rate(written)
    yield "stat, per second", rate(together(mounts, phase(lambda path, _: path.stat().st_size == SMALL_BYTES), written))
    yield "read, per second", rate(verify(mounts, phase(lambda path, content: path.read_bytes() == content), written))
    yield "remove, per second", rate(together(mounts, phase(remove, is_synced=True), written))


def large_files(
    name: Callable[[int], str], size: int, offset: Callable[[int, int], int], mounts: Sequence[Path]
) -> Rates:
    """`name` names the file of each client, and `offset` places a client's numbered records of `size` bytes."""
    contents = Contents(size)

    @contextmanager
    def write(mount: Path, client: int) -> Iterator[Step]:
        descriptor = os.open(mount / name(client), os.O_WRONLY | os.O_CREAT, 0o644)
        yield lambda number: os.pwrite(descriptor, contents.of(client, number), offset(client, number)) == size
        os.fsync(descriptor)
        os.close(descriptor)

    @contextmanager
    def read(mount: Path, client: int) -> Iterator[Step]:
        descriptor = os.open(mount / name(client), os.O_RDONLY)
        yield lambda number: os.pread(descriptor, size, offset(client, number)) == contents.of(client, number)
        os.close(descriptor)

    # MooseFS can fail concurrent creates of one file.
    in_worker((mounts[0] / name(0)).touch)
    written = together(mounts, write)
    yield "write, MB/s", rate(written, size / 1e6)
    time.sleep(CACHE_SECONDS)
    yield "read, MB/s", rate(verify(mounts, read, written), size / 1e6)


def watched(prepare: Callable[[Path], None], write: Phase, look: Phase, read: Phase, mounts: Sequence[Path]) -> Rates:
    """One client writes, first alone and then while a second one looks at the result five times a second."""

    def writer(path: Path, end: Event) -> Share:
        share = work(write, path, 0, None, FORK.Barrier(1))
        end.set()
        return share

    def watcher(path: Path, end: Event) -> Share:
        count = wrong = 0
        end.wait(LOOK_SECONDS)
        with look(path, 0) as step:
            while not end.is_set():
                wrong += is_wrong(step, count)
                count += 1
                end.wait(LOOK_SECONDS)
        return Share(0, 0, wrong)

    results = []
    for label in ("alone", "watched"):
        here, there, end = mounts[0] / label, mounts[1] / label, FORK.Event()
        in_worker(partial(prepare, here))
        tasks = [partial(writer, here, end), partial(watcher, there, end)]
        results.append((label, in_workers(tasks if label == "watched" else tasks[:1])))
    time.sleep(CACHE_SECONDS)
    for label, shares in results:
        shares[0].wrong += in_worker(partial(count_wrong, read, mounts[2] / label, 0, range(shares[0].count)))
        yield f"{label}, per second", rate(shares)


def watched_directory(mounts: Sequence[Path]) -> Rates:
    contents = Contents(SMALL_BYTES)

    def write(directory: Path, client: int) -> AbstractContextManager[Step]:
        return nullcontext(lambda n: (directory / str(n)).write_bytes(contents.of(client, n)) == SMALL_BYTES)

    def look(directory: Path, _client: int) -> AbstractContextManager[Step]:
        return nullcontext(lambda _: not (directory / "done").exists())

    def read(directory: Path, client: int) -> AbstractContextManager[Step]:
        return nullcontext(lambda n: (directory / str(n)).read_bytes() == contents.of(client, n))

    return watched(Path.mkdir, write, look, read, mounts)


def watched_log(mounts: Sequence[Path]) -> Rates:
    contents = Contents(LINE_BYTES)

    @contextmanager
    def write(path: Path, client: int) -> Iterator[Step]:
        with open(path, "ab", buffering=0) as file:
            yield lambda number: file.write(contents.of(client, number)) == LINE_BYTES

    @contextmanager
    def look(path: Path, _client: int) -> Iterator[Step]:
        with open(path, "rb", buffering=0) as file:
            yield lambda _: file.read() is not None

    @contextmanager
    def read(path: Path, client: int) -> Iterator[Step]:
        with open(path, "rb") as file:
            yield lambda number: file.read(LINE_BYTES) == contents.of(client, number)

    return watched(Path.touch, write, look, read, mounts)


# Each shape has a description, and a function of the same new directory on all mounts.
SHAPES: dict[str, tuple[str, Callable[[Sequence[Path]], Rates]]] = {
    "own-directories": ("four clients, a directory each", partial(small_files, "own{}".format)),
    "one-directory": ("four clients, one directory", partial(small_files, lambda _: "shared")),
    "own-files": ("four clients, a file each", partial(large_files, "file{}".format, MIB, lambda _, n: n * MIB)),
    "one-file-segments": (
        "four clients, one file in segments",
        partial(large_files, lambda _: "file", MIB, lambda client, n: client * SEGMENT_BYTES + n * MIB),
    ),
    "one-file-strided": (
        "four clients, one file in alternate records",
        partial(large_files, lambda _: "file", RECORD_BYTES, lambda client, n: (n * CLIENTS + client) * RECORD_BYTES),
    ),
    "watched-directory": ("creates in a directory", watched_directory),
    "watched-log": ("lines of a log", watched_log),
}
