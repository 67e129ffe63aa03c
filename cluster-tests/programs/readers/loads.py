"""The processes that change a file while it is read. "Local" is the readers' mount, and "remote" is the other one."""

import functools
import os
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from history import (
    FIRST_SIZE,
    MOST_CHANGES,
    RECORD,
    History,
    OneWriter,
    RotatedLog,
    contents,
)

# A file always grows back to this size before it is truncated. If it grew further, a reader that had stalled with a
# page from before the truncation would find that page's trailing zeros within the new size, even on ext4.
FULL_SIZE = 14000


@dataclass
class Stage:
    """What the processes of a load know about their round."""

    local: str
    remote: str
    chance: random.Random
    is_over: Callable[[], bool]

    def steps(self, pause: float) -> Iterator[int]:
        for step in range(MOST_CHANGES):
            if self.is_over():
                return
            yield step
            time.sleep(self.chance.uniform(0, 2 * pause))


Actor = Callable[[Stage], None]


@dataclass
class Cast:
    """The history of one round, and its processes. The round ends when the first of them returns."""

    history: History
    actors: dict[str, Actor] = field(default_factory=dict)


class Writer:
    def __init__(self, path: str, flags: int, history: OneWriter) -> None:
        self.file = os.open(path, os.O_WRONLY | flags)
        self.journal = history.journal
        self.size = FIRST_SIZE

    def write(self, offset: int, length: int) -> None:
        """With O_APPEND, Linux ignores the offset."""
        self.size = max(self.size, offset + length)
        with self.journal.change(offset, length, self.size) as generation:
            require_whole(os.pwrite(self.file, contents(offset, length, generation), offset), length)

    def truncate(self, size: int) -> None:
        self.size = size
        with self.journal.change(size, 0, size):
            os.ftruncate(self.file, size)

    def regrow(self, chance: random.Random) -> None:
        self.write(self.size, min(FULL_SIZE - self.size, chance.choice((1500, 4096, 9000))))


def require_whole(written: int, length: int) -> None:
    if written != length:
        raise OSError(f"a write of {length} bytes returned {written}")


def append(writer: Writer, chance: random.Random) -> None:
    writer.write(writer.size, chance.choice((RECORD, RECORD, RECORD, chance.randint(1, 5000))))


def overwrite(writer: Writer, chance: random.Random) -> None:
    offset = chance.choice((0, chance.randrange(writer.size)))
    writer.write(offset, chance.choice((writer.size - offset, chance.randint(1, writer.size - offset))))


def truncate(writer: Writer, chance: random.Random) -> None:
    if writer.size < FULL_SIZE:
        writer.regrow(chance)
    else:
        writer.truncate(0)


def shorten(writer: Writer, chance: random.Random) -> None:
    if writer.size < FULL_SIZE:
        writer.regrow(chance)
    else:
        writer.truncate(chance.choice((4096, chance.randrange(1, FULL_SIZE))))


def one_writer(is_remote: bool, change: Callable[[Writer, random.Random], None], share_synced: float) -> Cast:
    history = OneWriter()

    def write(stage: Stage) -> None:
        writer = Writer(stage.remote if is_remote else stage.local, os.O_APPEND if change is append else 0, history)
        for _ in stage.steps(0.001):
            change(writer, stage.chance)
            if stage.chance.random() < share_synced:
                os.fsync(writer.file)
        os.close(writer.file)

    return Cast(history, {"writer": write} if is_remote else {"writer": write, "visitor": visit})


def visit(stage: Stage) -> None:
    """In half of the rounds, makes a file shared although all its changes are local."""
    file = os.open(stage.remote, os.O_RDONLY) if stage.chance.random() < 0.5 else None
    while not stage.is_over():
        if file is not None:
            os.pread(file, RECORD, 0)
        time.sleep(0.02)


def appends_beside_utime() -> Cast:
    def touch(stage: Stage) -> None:
        while not stage.is_over():
            os.utime(stage.local)
            time.sleep(stage.chance.uniform(0, 0.0005))

    cast = one_writer(True, append, 0.25)
    cast.actors["utime"] = touch
    return cast


def copytruncate() -> Cast:
    history = RotatedLog()

    def log(stage: Stage) -> None:
        file = os.open(stage.local, os.O_WRONLY | os.O_APPEND)
        for _ in stage.steps(0.0003):
            with history.append() as record:
                require_whole(os.write(file, record), RECORD)
        os.close(file)

    def rotate(stage: Stage) -> None:
        for _ in stage.steps(0.002):
            # Counting records lets the log pass its first page, however much the truncations slow the logger.
            due = history.appends.returned + stage.chance.choice((1, 5, 5, 20, 50))
            while history.appends.returned < due and not stage.is_over():
                time.sleep(0.001)
            with history.truncation():
                os.truncate(stage.remote, 0)

    return Cast(history, {"logger": log, "rotator": rotate})


@dataclass
class Load:
    description: str
    cast: Callable[[], Cast]
    # The least number of changes in a round.
    changes: int = 40


def on_both_mounts() -> Iterator[tuple[str, Load]]:
    for place in "remote", "local":
        for name, what, change, share_synced in (
            ("append", "appends that stay buffered", append, 0.0),
            ("append-synced", "appends, each with an fsync", append, 1.0),
            ("overwrite", "overwrites", overwrite, 0.1),
            ("truncate", "truncations to nothing, and regrowth", truncate, 0.1),
            ("shorten", "truncations to a part, and regrowth", shorten, 0.1),
        ):
            cast = functools.partial(one_writer, place == "remote", change, share_synced)
            yield f"{place}-{name}", Load(f"{place.capitalize()} {what}.", cast)


LOADS = {
    **dict(on_both_mounts()),
    "remote-append-utime": Load("Remote appends beside a local loop of utime.", appends_beside_utime),
    "copytruncate": Load("A local logger with O_APPEND, whose log is emptied remotely.", copytruncate, 150),
}
