"""Logs that are appended to, followed and rotated."""

import contextlib
import fcntl
import mmap
import os

from calls import (
    LINE,
    opened,
    read,
    read_all,
    require_lines,
    text,
    write,
    write_all,
)
from rounds import Round, Worker, shared_numbers
from tally import require

APPEND = os.O_WRONLY | os.O_APPEND | os.O_CREAT
# No log is longer.
LONGEST = 1 << 19


def open_log(worker: Worker) -> contextlib.AbstractContextManager[int]:
    return opened(worker.path("log"), os.O_RDONLY | (os.O_DIRECT if worker.rank % 3 == 0 else 0))


def follow(file: int, offset: int) -> bytes:
    """Returns the whole lines from `offset` on."""
    if not fcntl.fcntl(file, fcntl.F_GETFL) & os.O_DIRECT:
        data = os.pread(file, LONGEST, offset)
    else:
        with mmap.mmap(-1, LONGEST) as aligned:
            skipped = offset % mmap.PAGESIZE
            data = aligned[skipped : os.preadv(file, [aligned], offset - skipped)]
    require(b"\0" not in data, "zeros that nobody wrote", f"{data.count(0)} of {len(data)} bytes at {offset}")
    return data[: len(data) - len(data) % LINE]


def require_records(data: bytes, writers: int, records: int, lines: int) -> None:
    """Requires each writer's records once, whole, and in its order."""
    counts = [0] * writers
    for at in range(0, len(data), lines * LINE):
        record = data[at : at + lines * LINE]
        writer = int(record[:7]) if record[:7].isdigit() else writers
        is_next = writer < writers and record == text(writer, lines, counts[writer] * lines)
        require(is_next, "a record is torn, missing or out of order", f"{record[:48]!r} at {at}, after {counts}")
        counts[writer] += 1
    require(counts == [records] * writers, "records are missing", counts)


def log_append(round: Round) -> None:
    """Several writers append to one log, and some open it for each record. Followers get every record once."""
    records, lines = round.amount(6, 100), round.random.choice([1, 7, 70])
    write(round.path("log"), b"")

    def writer(worker: Worker) -> None:
        with opened(worker.path("log"), APPEND) as file:
            for number in range(records):
                record = text(worker.rank, lines, number * lines)
                if worker.rank == 0:
                    write(worker.path("log"), record, os.O_APPEND)
                else:
                    write_all(file, record)
                worker.count()
                worker.pause()

    def follower(worker: Worker) -> None:
        data = b""
        with open_log(worker) as file:
            for _ in worker.watch():
                with worker.operation():
                    data += follow(file, len(data))
        require_records(data, 3, records, lines)

    round.run([writer] * 3, [follower] * 3)


def log_create(round: Round) -> None:
    """All workers run `echo >>file` on a file that does not exist yet. It gets the lines of all."""
    files = round.amount(3, 40)

    def work(worker: Worker) -> None:
        for number in range(files):
            worker.meet()
            write(worker.path(str(number)), text(worker.rank, 1), os.O_APPEND)
            worker.count()

    round.run([work] * round.crowd)
    for number in range(files):
        require_records(read(round.path(str(number))), round.crowd, 1, 1)


def log_rotate(round: Round) -> None:
    """A log is renamed away while writers append and create it again. Its parts have each record once."""
    records, rotations = round.amount(8, 100), shared_numbers(1)

    def writer(worker: Worker) -> None:
        for number in range(records):
            write(worker.path("log"), text(worker.rank, 1, number), os.O_APPEND)
            worker.count()
            worker.pause()

    def rotator(worker: Worker) -> None:
        for _ in worker.watch():
            with contextlib.suppress(FileNotFoundError):
                os.rename(worker.path("log"), worker.path(f"log.{rotations[0]}"))
                rotations[0] += 1
            worker.pause(0.003)

    def follower(worker: Worker) -> None:
        for _ in worker.watch():
            with worker.operation(), contextlib.suppress(FileNotFoundError), open_log(worker) as file:
                follow(file, 0)

    round.run([writer] * 2, [rotator, follower, follower])
    for view in round.views:
        require_records(b"".join(read(f"{view}/log.{part}") for part in range(rotations[0])), 2, records, 1)


def log_copytruncate(round: Round) -> None:
    """A log is copied and truncated while its writer keeps it open. Followers get only bytes that were written."""
    # All parts are equally long. Otherwise even ext4 can combine an old page with a new size, and show zeros.
    parts, records, lines = round.amount(4, 40), 5, round.random.choice([1, 7, 125])
    following = shared_numbers(5)
    rotator = round.random.choice([0, len(round.views) - 1])
    write(round.path("log"), b"")

    def writer(worker: Worker) -> None:
        while sum(following) < 4:
            worker.pause(0.001)
        with opened(worker.path("log"), APPEND) as file:
            for part in range(parts):
                for number in range(records):
                    write_all(file, text(part, lines, number * lines))
                worker.pause()
                with opened(round.paths("log")[rotator], os.O_RDWR) as rotated:
                    require(read_all(rotated) == text(part, records * lines), "the copy of a log is wrong")
                    os.ftruncate(rotated, 0)
                worker.count()

    def follower(worker: Worker) -> None:
        offset, rereads = 0, worker.random.random() < 0.5
        with open_log(worker) as file:
            following[worker.rank] = 1
            for _ in worker.watch():
                with worker.operation():
                    if rereads or os.fstat(file).st_size < offset:
                        offset = 0
                    data = follow(file, offset)
                    require_lines(data, offset // LINE)
                    offset += len(data)

    round.run([writer], [follower] * 4)


PROTOCOLS = [log_append, log_create, log_rotate, log_copytruncate]
