"""Ranks fill alternate rows of one array. No byte has two writers, so no row may be lost."""

import fcntl
import mmap
import os
import struct
from collections.abc import Callable

from calls import opened, read, write
from rounds import Round, Worker, shared_numbers
from tally import require

# Returns the bytes of a row, from its number and the number of the pass.
Row = Callable[[int, int], bytes]


def small_integers(number: int, turn: int) -> bytes:
    return struct.pack("<64q", *(1 + (number + column + turn) % 999 for column in range(64)))


def dense(length: int) -> Row:
    return lambda number, turn: bytes([1 + (number + turn) % 255]) * length


def fill(round: Round, rows: int, row: Row, maps: Callable[[int], bool] = lambda rank: True) -> None:
    length, ranks, turns = len(row(0, 0)), round.crowd, round.random.choice([1, 2])
    write(round.path("array"), bytes(rows * length) if round.random.random() < 0.3 else b"")
    os.truncate(round.path("array"), rows * length)

    def work(worker: Worker) -> None:
        with opened(worker.path("array"), os.O_RDWR) as file, mmap.mmap(file, 0) as array:
            for turn in range(turns):
                own = [(number * length, row(number, turn)) for number in range(worker.rank, rows, ranks)]
                worker.meet()
                for at, values in own:
                    if maps(worker.rank):
                        array[at : at + length] = values
                    else:
                        os.pwrite(file, values, at)
                if maps(worker.rank):
                    array.flush()
                worker.count(len(own))

    round.run([work] * ranks)
    for path in round.paths("array"):
        data = read(path)
        require(len(data) == rows * length, "the array has the wrong size", len(data))
        wrong = [number for number in range(rows) if not data.startswith(row(number, turns - 1), number * length)]
        losers = sorted({number % ranks for number in wrong})
        require(not wrong, "rows are lost", f"{len(wrong)} of {rows}, of the ranks {losers}")


def rows_int64(round: Round) -> None:
    """Rows of 64 small integers are stored into a mapping, as with `numpy.memmap`, and synced."""
    fill(round, round.amount(250, 4000), small_integers)


def rows_8_bytes(round: Round) -> None:
    """The same with rows of 8 bytes."""
    fill(round, round.amount(2500, 20000), dense(8))


def rows_pages(round: Round) -> None:
    """The same with rows of a page or more, which mostly share their first and last page."""
    fill(round, round.amount(16, 200), dense(round.random.choice([4100, 8192, 10000])))


def rows_mixed(round: Round) -> None:
    """Some ranks store their rows into a mapping, and the others use `pwrite`."""
    fill(round, round.amount(50, 800), small_integers, lambda rank: rank % 3 != 0)


def rows_pwrite(round: Round) -> None:
    """All ranks use `pwrite`, as with MPI-IO."""
    fill(round, round.amount(40, 400), dense(round.random.choice([8, 3000])), lambda rank: False)


def rows_locked(round: Round) -> None:
    """Workers increment all numbers of a mapped row under `flock`, and sync it. No increment is lost."""
    turns, truth = round.amount(2, 25), shared_numbers(1)
    write(round.path("array"), bytes(512))

    def work(worker: Worker) -> None:
        with opened(worker.path("array"), os.O_RDWR) as file:
            for _ in range(turns):
                fcntl.flock(file, fcntl.LOCK_EX)
                with mmap.mmap(file, 0) as array:
                    seen = set(struct.unpack("<64q", array))
                    require(seen == {truth[0]}, "a holder reads an old row", f"{seen}, not {truth[0]}")
                    truth[0] += 1
                    array[:] = struct.pack("<q", truth[0]) * 64
                    array.flush()
                fcntl.flock(file, fcntl.LOCK_UN)
                worker.count()
                worker.pause()

    round.run([work] * round.crowd)


PROTOCOLS = [rows_int64, rows_8_bytes, rows_pages, rows_mixed, rows_pwrite, rows_locked]
