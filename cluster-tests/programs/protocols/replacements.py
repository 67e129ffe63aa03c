"""A file is replaced again and again, while other processes read it."""

import contextlib
import mmap
import os
import stat
import subprocess
from collections.abc import Callable

from calls import (
    LINE,
    RENAME_EXCHANGE,
    opened,
    read,
    read_all,
    renameat2,
    require_lines,
    text,
    version_of,
    write,
)
from rounds import Round, Worker, shared_numbers
from tally import require

# Saves this version as `state`.
Save = Callable[[Worker, int], None]
# Returns the version that `state` has.
Look = Callable[[Worker], int]


def save_beside_readers(round: Round, saves: int, save: Save, look: Look) -> None:
    """A reader gets no older version than the last one whose saving had returned."""
    saved = shared_numbers(1)

    def writer(worker: Worker) -> None:
        for version in range(1, saves + 1):
            save(worker, version)
            saved[0] = version
            worker.count()

    def reader(worker: Worker) -> None:
        for _ in worker.watch():
            with worker.operation():
                least = saved[0]
                seen = look(worker)
                require(seen >= least, "a reader gets a replaced version", f"{seen} after {least} was saved")

    round.run([writer], [reader] * 4)


def look_at_file(lines: int) -> Look:
    def look(worker: Worker) -> int:
        path = worker.path("state")
        if worker.random.random() < 0.3:
            size = os.stat(path).st_size
            require(size == lines * LINE, "stat shows the wrong size", size)
        with opened(path) as file:
            if worker.random.random() < 0.3:
                size = os.fstat(file).st_size
                require(size == lines * LINE, "fstat shows the wrong size", size)
            return version_of(read_all(file), lines)

    return look


def rename_over(worker: Worker, data: bytes) -> None:
    new = worker.path(f"new-{worker.rank}")
    write(new, data, os.O_EXCL, syncs=worker.random.random() < 0.05)
    os.rename(new, worker.path("state"))


def replace_with(round: Round, saves: int, lines: int, save: Callable[[Worker, bytes], None]) -> None:
    write(round.path("state"), text(0, lines))
    save_beside_readers(round, saves, lambda worker, version: save(worker, text(version, lines)), look_at_file(lines))


def replace_small(round: Round) -> None:
    """A small file is replaced by renaming. Every open and stat finds a complete version that is not outdated."""
    replace_with(round, round.amount(20, 200), round.random.choice([1, 31, 200]), rename_over)


def replace_large(round: Round) -> None:
    """The same with a file of 50 to 300 KB."""
    replace_with(round, round.amount(3, 20), round.random.choice([3200, 19000]), rename_over)


def replace_with_backup(round: Round) -> None:
    """The same, but the old version first gets a second link as a backup, as in `dpkg` and `vipw`."""

    def save(worker: Worker, data: bytes) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(worker.path("backup"))
        os.link(worker.path("state"), worker.path("backup"))
        rename_over(worker, data)

    replace_with(round, round.amount(8, 100), 31, save)


def replace_exchange(round: Round) -> None:
    """The same with RENAME_EXCHANGE, after which the old version is removed."""

    def save(worker: Worker, data: bytes) -> None:
        write(worker.path("new"), data, os.O_EXCL)
        renameat2(worker.path("new"), worker.path("state"), RENAME_EXCHANGE)
        os.unlink(worker.path("new"))

    replace_with(round, round.amount(8, 100), 31, save)


def replace_contended(round: Round) -> None:
    """Several writers replace one file by renaming, and read it. Each finds a complete version."""
    saves, look = round.amount(4, 50), look_at_file(31)
    write(round.path("state"), text(0, 31))

    def work(worker: Worker) -> None:
        for number in range(1, saves + 1):
            rename_over(worker, text(number * 10 + worker.rank, 31))
            with worker.operation():
                version, rank = divmod(look(worker), 10)
                require(version > 0 and (rank != worker.rank or version == number), "a writer gets a replaced version")

    round.run([work] * round.crowd)


def use_path(worker: Worker, path: str) -> None:
    """Makes one of the calls that look a file up and then send another request."""
    match worker.random.randrange(8):
        case 0:
            require(os.access(path, os.R_OK | os.W_OK), "access has failed")
        case 1:
            os.utime(path)
        case 2:
            os.chmod(path, 0o644)
        case 3:
            os.listxattr(path)
        case 4:
            os.statvfs(path)
        case 5:
            os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644))
        case 6:
            os.close(os.open(path, os.O_RDWR))
        case _:
            # Linux refuses to link a file that has just lost its last name.
            with contextlib.suppress(FileNotFoundError):
                os.link(path, f"{path}-{worker.rank}")
                os.unlink(f"{path}-{worker.rank}")


def replace_used(round: Round) -> None:
    """A file is replaced by renaming, beside `touch`, `chmod`, `ln` and the like. None fails."""

    def look(worker: Worker) -> int:
        use_path(worker, worker.path("state"))
        with opened(worker.path("state")) as file, mmap.mmap(file, 0, prot=mmap.PROT_READ) as mapping:
            return version_of(mapping[:], 31)

    write(round.path("state"), text(0, 31))
    save_beside_readers(round, round.amount(10, 150), lambda worker, new: rename_over(worker, text(new, 31)), look)


def replace_program(round: Round) -> None:
    """A script is replaced by renaming, while others run it. Every run succeeds."""

    def install(path: str, version: int) -> None:
        write(f"{path}.new", b"#!/bin/sh\necho %d\n" % version)
        os.chmod(f"{path}.new", 0o755)
        os.rename(f"{path}.new", path)

    def look(worker: Worker) -> int:
        done = subprocess.run([worker.path("state")], capture_output=True, text=True, check=False)
        require(done.returncode == 0, "a run has failed", done.stderr.strip())
        return int(done.stdout)

    install(round.path("state"), 0)
    save_beside_readers(round, round.amount(10, 150), lambda worker, new: install(worker.path("state"), new), look)


def replace_symlink(round: Round) -> None:
    """A symbolic link is replaced by renaming, as with `ln -sfn`. Every readlink and lstat finds a current one."""

    def save(worker: Worker, version: int) -> None:
        os.symlink(str(version), worker.path("new"))
        os.rename(worker.path("new"), worker.path("state"))

    def look(worker: Worker) -> int:
        if worker.random.random() < 0.3:
            require(stat.S_ISLNK(os.lstat(worker.path("state")).st_mode), "lstat shows no link")
        return int(os.readlink(worker.path("state")))

    os.symlink("0", round.path("state"))
    save_beside_readers(round, round.amount(10, 200), save, look)


def rewrite_contended(round: Round) -> None:
    """Several workers open one name with O_CREAT, write and remove it. Every open succeeds."""
    turns = round.amount(10, 100)

    def work(worker: Worker) -> None:
        for _ in range(turns):
            with worker.operation():
                write(worker.path("state"), b"x", worker.random.choice([os.O_TRUNC, os.O_APPEND]))
            with worker.operation(), contextlib.suppress(FileNotFoundError):
                os.unlink(worker.path("state"))

    round.run([work] * round.crowd)


def read_state(worker: Worker) -> bytes:
    return read(worker.path("state"))


def rewrite_beside_readers(round: Round, removes: bool, fetch: Callable[[Worker], bytes] = read_state) -> None:
    # All versions are equally long. Otherwise even ext4 can combine an old page with a new size, and show zeros.
    saves, lines = round.amount(10, 150), round.random.choice([1, 31, 625])
    write(round.path("state"), text(0, lines))

    def writer(worker: Worker) -> None:
        for version in range(1, saves + 1):
            if removes:
                os.unlink(worker.path("state"))
            write(worker.path("state"), text(version, lines))
            worker.count()
            worker.pause()

    def reader(worker: Worker) -> None:
        for is_last in worker.watch():
            with worker.operation(), contextlib.suppress(*[FileNotFoundError] * (removes and not is_last)):
                data = fetch(worker)
                if is_last:
                    require(version_of(data, lines) == saves, "a reader gets a replaced version")
                else:
                    require_lines(data)

    round.run([writer], [reader] * 4)


def rewrite_truncate(round: Round) -> None:
    """A file is rewritten as by `echo >file`. A reader may find it short, but gets only bytes that were written."""
    rewrite_beside_readers(round, removes=False)


def rewrite_copied(round: Round) -> None:
    """The same beside `cp`, which calls `fstat` and `copy_file_range`."""

    def fetch(worker: Worker) -> bytes:
        with (
            opened(worker.path("state")) as source,
            opened(worker.path(f"copy-{worker.rank}"), os.O_RDWR | os.O_CREAT | os.O_TRUNC) as copy,
        ):
            os.fstat(source)
            while os.copy_file_range(source, copy, 1 << 20):
                pass
            return os.pread(copy, 1 << 20, 0)

    rewrite_beside_readers(round, removes=False, fetch=fetch)


def rewrite_unlink(round: Round) -> None:
    """A file is removed and written again, as by `install` and linkers. A reader may also find it missing."""
    rewrite_beside_readers(round, removes=True)


PROTOCOLS = [
    replace_small,
    replace_large,
    replace_with_backup,
    replace_exchange,
    replace_contended,
    replace_used,
    replace_program,
    replace_symlink,
    rewrite_truncate,
    rewrite_copied,
    rewrite_unlink,
    rewrite_contended,
]
