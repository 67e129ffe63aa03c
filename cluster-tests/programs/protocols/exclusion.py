"""Locks around a counter in a file. A lock has one holder, who sees what the previous holder wrote."""

import contextlib
import fcntl
import functools
import os
import struct
from collections.abc import Callable

from calls import RENAME_NOREPLACE, opened, read, renameat2, text, version_of, write
from rounds import Round, Worker, shared_numbers
from tally import require

Unlock = Callable[[], None]
# Tries once to get the lock. It returns None, or raises FileExistsError, if another worker has it.
Lock = Callable[[Worker], Unlock | None]


def count_under(round: Round, lock: Lock) -> None:
    turns = round.amount(2, 25)
    is_inside, truth = shared_numbers(round.crowd), shared_numbers(1)
    style = round.random.choice(["overwrite", "truncate", "rename"])
    write(round.path("counter"), text(0, 1))

    def acquire(worker: Worker) -> Unlock:
        while True:
            with contextlib.suppress(FileExistsError):
                if unlock := lock(worker):
                    return unlock
            worker.pause(0.0005)

    def work(worker: Worker) -> None:
        counter = worker.path("counter")
        for _ in range(turns):
            unlock = acquire(worker)
            is_inside[worker.rank] = 1
            require(sum(is_inside) == 1, "a lock has two holders", list(is_inside))
            seen = version_of(read(counter), 1)
            require(seen == truth[0], "a holder reads an old counter", f"{seen}, not {truth[0]}, after {style}")
            if style == "rename":
                write(counter + ".new", text(seen + 1, 1))
                os.rename(counter + ".new", counter)
            else:
                write(counter, text(seen + 1, 1), os.O_TRUNC if style == "truncate" else 0)
            truth[0] += 1
            is_inside[worker.rank] = 0
            unlock()
            worker.count()
            worker.pause()

    round.run([work] * round.crowd)
    for path in round.paths("counter"):
        require(version_of(read(path), 1) == turns * round.crowd, "the final count is wrong")


def lock_mkdir(round: Round) -> None:
    """The holder of the lock is whoever has made a directory."""

    def lock(worker: Worker) -> Unlock:
        os.mkdir(worker.path("lock"))
        return lambda: os.rmdir(worker.path("lock"))

    count_under(round, lock)


def lock_excl(round: Round) -> None:
    """The holder is whoever has created a file with O_EXCL. The others read its process ID there."""

    def lock(worker: Worker) -> Unlock | None:
        try:
            write(worker.path("lock"), text(worker.rank, 1), os.O_EXCL)
        except FileExistsError:
            with contextlib.suppress(FileNotFoundError):
                if data := read(worker.path("lock")):
                    require(version_of(data, 1) != worker.rank, "a removed lock file is still there")
            return None
        return lambda: os.unlink(worker.path("lock"))

    count_under(round, lock)


def lock_link(round: Round) -> None:
    """The holder is whoever has linked its own file to the lock's name. Only that file has two links."""

    def lock(worker: Worker) -> Unlock | None:
        own, has_linked = worker.path(f"own-{worker.rank}"), False
        write(own, b"holder")
        with contextlib.suppress(FileExistsError):
            os.link(own, worker.path("lock"))
            has_linked = True
        links = os.stat(own).st_nlink
        require(links == 1 + has_linked, "the link count contradicts the result of link", f"{links}, {has_linked}")
        os.unlink(own)
        return (lambda: os.unlink(worker.path("lock"))) if has_linked else None

    count_under(round, lock)


def lock_symlink(round: Round) -> None:
    """The holder is whoever has made a symbolic link, as in Emacs and Mercurial. The others read its name there."""

    def lock(worker: Worker) -> Unlock | None:
        try:
            os.symlink(str(worker.rank), worker.path("lock"))
        except FileExistsError:
            with contextlib.suppress(FileNotFoundError):
                require(int(os.readlink(worker.path("lock"))) != worker.rank, "a removed link is still there")
            return None
        return lambda: os.unlink(worker.path("lock"))

    count_under(round, lock)


def lock_token(round: Round) -> None:
    """The holder is whoever has renamed the file `free` to `taken`."""

    def lock(worker: Worker) -> Unlock | None:
        try:
            os.rename(worker.path("free"), worker.path("taken"))
        except FileNotFoundError:
            return None
        return lambda: os.rename(worker.path("taken"), worker.path("free"))

    write(round.path("free"), b"token")
    count_under(round, lock)


def lock_noreplace(round: Round) -> None:
    """The holder is whoever has moved its own file to the lock's name with RENAME_NOREPLACE."""

    def lock(worker: Worker) -> Unlock:
        own = worker.path(f"own-{worker.rank}")
        write(own, b"holder")
        renameat2(own, worker.path("lock"), RENAME_NOREPLACE)
        return lambda: os.unlink(worker.path("lock"))

    count_under(round, lock)


def lock_flock_removed(round: Round) -> None:
    """The holder has `flock` on the file that the name still leads to, and removes it before it unlocks."""

    def lock(worker: Worker) -> Unlock | None:
        path = worker.path("lock")
        file = os.open(path, os.O_RDWR | os.O_CREAT, 0o644)

        def unlock() -> None:
            os.unlink(path)
            os.close(file)

        fcntl.flock(file, fcntl.LOCK_EX)
        with contextlib.suppress(FileNotFoundError):
            if os.fstat(file).st_ino == os.stat(path).st_ino:
                return unlock
        os.close(file)
        return None

    count_under(round, lock)


def lock_fcntl(round: Round) -> None:
    """The holder has an `fcntl` lock on a file that all open with O_CREAT and O_TRUNC. Some wait, and some poll."""

    def lock(worker: Worker) -> Unlock | None:
        file = os.open(worker.path("lock"), os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o644)
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | worker.random.choice([0, fcntl.LOCK_NB]))
        except BlockingIOError:
            os.close(file)
            return None
        return lambda: os.close(file)

    count_under(round, lock)


def never_refused(round: Round, locks: list[Callable[[int], object]]) -> None:
    """Each worker takes its own lock without waiting, appends to another file, and closes."""
    turns = round.amount(6, 100)
    write(round.path("lock"), b"")

    def work(worker: Worker) -> None:
        for _ in range(turns):
            with worker.operation(), opened(worker.path("lock"), os.O_RDWR) as file:
                locks[worker.rank](file)
                write(worker.path(f"log-{worker.rank}"), b"line\n", os.O_APPEND)
            worker.pause()

    round.run([work] * len(locks))


def lock_two_kinds(round: Round) -> None:
    """One worker uses `flock`, and another `fcntl` on the same file. Neither is ever refused."""
    at_once = fcntl.LOCK_EX | fcntl.LOCK_NB
    never_refused(round, [lambda file: fcntl.flock(file, at_once), lambda file: fcntl.lockf(file, at_once)])


def lock_own_ranges(round: Round) -> None:
    """Each worker takes OFD locks on bytes of its own, between those of the others. None is refused or sees a lock."""

    def lock(file: int, rank: int) -> None:
        for start in rank, rank + 100:
            request = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, start, 1, 0)
            found = struct.unpack("hhqqi4x", fcntl.fcntl(file, fcntl.F_OFD_GETLK, request))
            require(found[0] == fcntl.F_UNLCK, "F_OFD_GETLK reports a lock that nobody has", found)
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, request)

    never_refused(round, [functools.partial(lock, rank=rank) for rank in range(3)])


PROTOCOLS = [
    lock_mkdir,
    lock_excl,
    lock_link,
    lock_symlink,
    lock_token,
    lock_noreplace,
    lock_flock_removed,
    lock_fcntl,
    lock_two_kinds,
    lock_own_ranges,
]
