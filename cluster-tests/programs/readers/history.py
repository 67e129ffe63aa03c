"""What a file has contained. Writers record their changes in shared memory, and readers look them up.

A call may see every version from the last change that returned before it to the last that started before its end.
"""

import contextlib
import mmap
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Protocol

FIRST_SIZE = 6000
RECORD = 100
MOST_CHANGES = 1 << 14
# A prime, so that bytes from another page or record do not match.
PERIOD = 65521
NOISE = bytes(random.Random(0).choices(range(255), k=PERIOD)) * 2
SHIFTS = [bytes(1 + (byte + shift) % 255 for byte in range(256)) for shift in range(255)]

# An offset, and bytes that the file had there.
Piece = tuple[int, bytes]
# The numbers of changes that had returned when a call began.
Mark = tuple[int, ...]


def contents(offset: int, length: int, generation: int) -> bytes:
    """Returns at most PERIOD bytes. None is zero, and each differs from that of the 254 preceding generations."""
    start = offset % PERIOD
    return NOISE[start : start + length].translate(SHIFTS[generation % 255])


def shared_numbers(count: int) -> memoryview:
    return memoryview(mmap.mmap(-1, 8 * count)).cast("q")


@dataclass
class Window:
    """The versions that a file had during one call."""

    name: str
    sizes: list[range]
    # Yields the parts of all versions that lie between two offsets.
    pieces: Callable[[int, int], Iterator[Piece]]

    @property
    def least(self) -> int:
        return min(sizes[0] for sizes in self.sizes)

    @property
    def most(self) -> int:
        return max(sizes[-1] for sizes in self.sizes)


class History(Protocol):
    def changes(self) -> int:
        """Returns the number of changes that have returned."""

    def mark(self) -> Mark:
        """Must be called before a call begins."""

    def size(self, mark: Mark) -> int:
        """Returns a size that the file has reached, unless it was truncated after the mark."""

    def window(self, mark: Mark) -> Window:
        """Must be called after the call has ended, with marks in their order."""


class Journal:
    """A numbered sequence of changes by one process. Change 0 is the creation of the file."""

    def __init__(self, first: tuple[int, ...]) -> None:
        self.width = len(first)
        self.counts = shared_numbers(2)
        self.entries = shared_numbers(max(1, self.width * (MOST_CHANGES + 1)))
        self.store(0, first)

    @property
    def started(self) -> int:
        return self.counts[0]

    @property
    def returned(self) -> int:
        return self.counts[1]

    def __getitem__(self, number: int) -> list[int]:
        return self.entries[number * self.width : (number + 1) * self.width].tolist()

    def store(self, number: int, entry: tuple[int, ...]) -> None:
        for index, value in enumerate(entry, number * self.width):
            self.entries[index] = value

    @contextlib.contextmanager
    def change(self, *entry: int) -> Iterator[int]:
        number = self.started + 1
        self.store(number, entry)
        self.counts[0] = number
        yield number
        self.counts[1] = number


class OneWriter:
    """The history of a file with one writer. A change's number is the generation of its bytes."""

    def __init__(self) -> None:
        # The offset and the length of a write, and the size after it. A truncation has no length.
        self.journal = Journal((0, FIRST_SIZE, FIRST_SIZE))
        # Each reader replays the journal into its own copy of the file.
        self.copy = bytearray(contents(0, FIRST_SIZE, 0))
        self.replayed = 0

    def changes(self) -> int:
        return self.journal.returned

    def mark(self) -> Mark:
        return (self.journal.returned,)

    def size(self, mark: Mark) -> int:
        return self.journal[mark[0]][2]

    def window(self, mark: Mark) -> Window:
        first, last = mark[0], self.journal.started

        def pieces(start: int, end: int) -> Iterator[Piece]:
            self.replay(first)
            yield start, bytes(self.copy[start:end])
            for number in range(first + 1, last + 1):
                offset, length, size = self.journal[number]
                if length:
                    low, high = max(start, offset), min(end, offset + length)
                    if low < high:
                        yield low, contents(low, high - low, number)
                elif size:
                    # On ext4 too, a truncation clears the rest of the folio that it cuts, even while a reader is
                    # copying it. A truncation to nothing cuts no folio, and allows no zeros.
                    low, high = max(start, size), min(end, self.journal[number - 1][2])
                    if low < high:
                        yield low, bytes(high - low)

        sizes = {self.journal[number][2] for number in range(first, last + 1)}
        return Window(f"changes {first}..{last}", [range(size, size + 1) for size in sizes], pieces)

    def replay(self, last: int) -> None:
        for number in range(self.replayed + 1, last + 1):
            offset, length, size = self.journal[number]
            self.copy[offset : offset + length] = contents(offset, length, number)
            del self.copy[size:]
        self.replayed = last


class RotatedLog:
    """The history of a log that one process appends to while another empties it.

    The logger cannot know its offsets, so it writes one endless stream of records. A version is a part of that stream,
    which starts at the cut of a truncation. The cut can lie before or after each append that overlapped the truncation.
    """

    FIRST_RECORDS = FIRST_SIZE // RECORD

    def __init__(self) -> None:
        self.appends = Journal(())
        # The earliest and the latest cut, in records.
        self.truncations = Journal((0, 0))

    @contextlib.contextmanager
    def append(self) -> Iterator[bytes]:
        with self.appends.change() as number:
            yield contents((self.FIRST_RECORDS + number - 1) * RECORD, RECORD, 0)

    @contextlib.contextmanager
    def truncation(self) -> Iterator[None]:
        earliest = self.FIRST_RECORDS + self.appends.returned
        with self.truncations.change(earliest, self.FIRST_RECORDS + MOST_CHANGES) as number:
            yield
            self.truncations.store(number, (earliest, self.FIRST_RECORDS + self.appends.started))

    def changes(self) -> int:
        return self.appends.returned + self.truncations.returned

    def mark(self) -> Mark:
        return self.FIRST_RECORDS + self.appends.returned, self.truncations.returned

    def size(self, mark: Mark) -> int:
        return max(0, mark[0] - self.truncations[mark[1]][1]) * RECORD

    def window(self, mark: Mark) -> Window:
        (fewest, first), most, last = mark, self.FIRST_RECORDS + self.appends.started, self.truncations.started
        versions = []
        for number in range(first, last + 1):
            earliest, latest = self.truncations[number]
            end = most if number == last else min(most, self.truncations[number + 1][1])
            if fewest <= end:
                for cut in range(earliest, min(latest, end) + 1):
                    versions.append((cut, range(max(0, fewest - cut) * RECORD, (end - cut) * RECORD + 1, RECORD)))

        def pieces(start: int, end: int) -> Iterator[Piece]:
            for cut, sizes in versions:
                if start < sizes[-1]:
                    yield start, contents(cut * RECORD + start, min(end, sizes[-1]) - start, 0)

        name = f"records {fewest}..{most}, truncations {first}..{last}"
        return Window(name, [sizes for _, sizes in versions], pieces)
