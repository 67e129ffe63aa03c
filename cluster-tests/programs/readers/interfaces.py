"""The ways to learn the bytes or the size of a file. None makes a call on the file besides the one that it tests."""

import mmap
import os
import random
from dataclasses import dataclass

from history import History, Window
from oracle import Kind, Wrong, judge_mapped, judge_read, judge_size
from raw_calls import Aio, Mapping, Uring

PAGE = mmap.PAGESIZE
# A pipe holds this much at any alignment.
LONGEST = 32768


@dataclass
class Descriptor:
    number: int
    name: str
    is_writable: bool
    position: int = 0
    mapping: Mapping | None = None

    def close(self) -> None:
        if self.mapping:
            self.mapping.close()
        os.close(self.number)


class Interface:
    # Further flags for `open`, or None if the interface needs no descriptor.
    flags: int | None = 0
    # Whether Linux asks for the size on behalf of this interface, which hides an outdated size from the others.
    refreshes_size = True

    def __init__(self, path: str, history: History, chance: random.Random) -> None:
        self.path, self.history, self.chance = path, history, chance

    def prepare(self) -> None:
        """Acquires what the calls need, other than the descriptor."""

    def check(self, file: Descriptor, wants_newest: bool) -> Wrong | None:
        """Makes one call."""
        raise NotImplementedError


def described(wrong: Wrong | None, request: str, window: Window) -> Wrong | None:
    if not wrong:
        return None
    return Wrong(wrong.kind, f"{request}got {wrong.what}; the size was {window.least}..{window.most} ({window.name})")


class OfSize(Interface):
    def size(self, file: Descriptor) -> int:
        raise NotImplementedError

    def check(self, file: Descriptor, wants_newest: bool) -> Wrong | None:
        mark = self.history.mark()
        try:
            size = self.size(file)
        except OSError as error:
            return described(Wrong(Kind.ERROR, str(error)), "", self.history.window(mark))
        window = self.history.window(mark)
        return described(judge_size(window, size), "", window)


class OfBytes(Interface):
    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        raise NotImplementedError

    def choose(self, file: Descriptor, size: int, wants_newest: bool) -> tuple[int, int]:
        """Returns an offset and a length."""
        if wants_newest or self.chance.random() < 0.5:
            return max(0, size - self.chance.choice((1, 50, 50, 5000))), LONGEST
        offset = self.chance.choice((0, size, self.chance.randint(0, size + PAGE)))
        return offset, self.chance.choice((100, PAGE, LONGEST, LONGEST))

    def judge(self, window: Window, offset: int, length: int, data: bytes) -> Wrong | None:
        return judge_read(window, offset, length, data)

    def check(self, file: Descriptor, wants_newest: bool) -> Wrong | None:
        offset, length = self.choose(file, self.history.size(self.history.mark()), wants_newest)
        request = f"offset {offset}, length {length}: "
        mark = self.history.mark()
        try:
            data = self.read(file, offset, length)
        except OSError as error:
            return described(Wrong(Kind.ERROR, str(error)), request, self.history.window(mark))
        window = self.history.window(mark)
        return described(self.judge(window, offset, length, data), request, window)


class Follower(OfBytes):
    """read at the descriptor's position, as by `tail -f`."""

    def choose(self, file: Descriptor, size: int, wants_newest: bool) -> tuple[int, int]:
        # Like a real follower, it reads on for a while before it notices a truncation. It also starts again now and
        # then, or it would see no overwrite.
        if file.position >= size and self.chance.random() < (0.25 if file.position > size else 0.02):
            file.position = os.lseek(file.number, max(0, size - LONGEST), os.SEEK_SET)
        return file.position, LONGEST

    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        data = os.read(file.number, length)
        file.position += len(data)
        return data


class Pread(OfBytes):
    """pread."""

    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        return os.pread(file.number, length, offset)


class IoUring(OfBytes):
    """IORING_OP_READ."""

    refreshes_size = False

    def prepare(self) -> None:
        self.ring = Uring(LONGEST)

    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        return self.ring.read(file.number, offset, length)


class Libaio(OfBytes):
    """io_submit with O_DIRECT."""

    flags = os.O_DIRECT
    refreshes_size = False

    def prepare(self) -> None:
        self.context = Aio(LONGEST)

    def choose(self, file: Descriptor, size: int, wants_newest: bool) -> tuple[int, int]:
        offset, length = super().choose(file, size, wants_newest)
        return offset - offset % 4096, max(length, 4096)

    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        return self.context.read(file.number, offset, length)


class Sendfile(OfBytes):
    """sendfile to a file in memory."""

    refreshes_size = False

    def prepare(self) -> None:
        self.sink = os.memfd_create("sink")

    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        os.lseek(self.sink, 0, os.SEEK_SET)
        return os.pread(self.sink, os.sendfile(self.sink, file.number, offset, length), 0)


class Splice(OfBytes):
    """splice to a pipe. The pipe refers to the file's pages, so the call lasts until it is empty."""

    refreshes_size = False

    def prepare(self) -> None:
        self.outlet, self.inlet = os.pipe()

    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        count = os.splice(file.number, self.inlet, length, offset)
        return os.read(self.outlet, count) if count else b""


class CopyFileRange(OfBytes):
    """copy_file_range to a file on the same mount."""

    refreshes_size = False

    def prepare(self) -> None:
        self.target = os.open(f"{self.path}.copy", os.O_RDWR | os.O_CREAT, 0o644)

    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        # The place varies, so that an earlier copy does not pass for this one.
        at = self.chance.choice((0, 100, PAGE))
        return os.pread(self.target, os.copy_file_range(file.number, self.target, length, offset, at), at)


class Mapped(OfBytes):
    """A shared mapping, which is as old as its descriptor."""

    refreshes_size = False

    def prepare(self) -> None:
        self.sink = os.memfd_create("sink")

    def choose(self, file: Descriptor, size: int, wants_newest: bool) -> tuple[int, int]:
        offset, length = super().choose(file, size, wants_newest)
        offset = max(0, min(offset, size - 1))
        return offset, max(1, min(length, size - offset))

    def read(self, file: Descriptor, offset: int, length: int) -> bytes:
        if not file.mapping:
            file.mapping = Mapping(file.number, mmap.PROT_READ | (mmap.PROT_WRITE if file.is_writable else 0))
        return file.mapping.read(offset, length, self.sink)

    def judge(self, window: Window, offset: int, length: int, data: bytes) -> Wrong | None:
        return judge_mapped(window, offset, length, data)


class Lseek(OfSize):
    """lseek with SEEK_END."""

    def size(self, file: Descriptor) -> int:
        return os.lseek(file.number, 0, os.SEEK_END)


class Fstat(OfSize):
    """The size from fstat."""

    def size(self, file: Descriptor) -> int:
        return os.fstat(file.number).st_size


class Stat(OfSize):
    """The size from stat, by path."""

    flags = None

    def size(self, file: Descriptor) -> int:
        return os.stat(self.path).st_size


INTERFACES: dict[str, type[Interface]] = {
    "read": Follower,
    "pread": Pread,
    "io_uring": IoUring,
    "libaio": Libaio,
    "sendfile": Sendfile,
    "splice": Splice,
    "copy_file_range": CopyFileRange,
    "mapping": Mapped,
    "lseek": Lseek,
    "fstat": Fstat,
    "stat": Stat,
}
