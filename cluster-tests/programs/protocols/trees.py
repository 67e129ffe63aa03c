"""Directories that several processes make, publish and remove."""

import contextlib
import errno
import os
import shutil

from calls import (
    RENAME_EXCHANGE,
    exists,
    opened,
    read,
    renameat2,
    text,
    version_of,
    write,
)
from rounds import Round, Worker, shared_numbers
from tally import require

FILES = ["a", "b", "c"]


def build(directory: str, version: int) -> None:
    os.mkdir(directory)
    for name in FILES:
        write(f"{directory}/{name}", text(version, 20))


def version_in(directory: str) -> int:
    """Requires all that `build()` makes."""
    names = sorted(os.listdir(directory))
    require(names == FILES, "a published directory is incomplete", names)
    versions = {version_of(read(f"{directory}/{name}"), 20) for name in FILES}
    require(len(versions) == 1, "a published directory mixes versions", versions)
    return versions.pop()


def publish_directory(round: Round) -> None:
    """All workers build an entry of a cache, and rename it into place. One succeeds, and all then find its files."""
    entries = round.amount(1, 10)
    wins = [shared_numbers(entries) for _ in range(round.crowd)]

    def work(worker: Worker) -> None:
        for entry in range(entries):
            own, public = worker.path(f"own-{worker.rank}"), worker.path(str(entry))
            build(own, worker.rank)
            worker.meet()
            try:
                os.rename(own, public)
                wins[worker.rank][entry] = 1
            except OSError as error:
                if error.errno != errno.ENOTEMPTY:
                    raise
                shutil.rmtree(own)
            with worker.operation():
                is_own = version_in(public) == worker.rank
                require(is_own == wins[worker.rank][entry], "the contents contradict the result of rename")

    round.run([work] * round.crowd)
    require(all(sum(own[entry] for own in wins) == 1 for entry in range(entries)), "an entry has not one publisher")


def publish_file(round: Round) -> None:
    """All workers move the same files from private directories into a new one, as a compiler cache does."""
    entries = round.amount(1, 8)

    def work(worker: Worker) -> None:
        for entry in range(entries):
            worker.meet()
            for name in FILES:
                own, public = worker.path(f"{entry}/own-{worker.rank}"), worker.path(f"{entry}/{name}")
                os.makedirs(own)
                write(f"{own}/{name}", text(entry, 20))
                os.rename(f"{own}/{name}", public)
                os.rmdir(own)
                with worker.operation():
                    require(version_of(read(public), 20) == entry, "another entry's file")

    round.run([work] * round.crowd)
    for entry in range(entries):
        require(version_in(round.path(str(entry))) == entry, "another entry's files")


def publish_release(round: Round) -> None:
    """A link is switched to each new directory, and old ones are removed. What the link names is complete."""
    releases, saved, removed = round.amount(3, 30), shared_numbers(1), shared_numbers(1)
    saved[0] = 1
    build(round.path("1"), 1)
    os.symlink("1", round.path("current"))

    def publisher(worker: Worker) -> None:
        for version in range(2, releases + 2):
            build(worker.path("stage"), version)
            os.rename(worker.path("stage"), worker.path(str(version)))
            os.symlink(str(version), worker.path("new"))
            os.rename(worker.path("new"), worker.path("current"))
            saved[0] = version
            if version > 2:
                removed[0] = version - 2
                shutil.rmtree(worker.path(str(version - 2)))
            worker.count()

    def reader(worker: Worker) -> None:
        for _ in worker.watch():
            with worker.operation():
                least = saved[0]
                version = int(os.readlink(worker.path("current")))
                require(version >= least, "a reader gets a replaced link", f"{version} after {least}")
                try:
                    require(version_of(read(worker.path(f"{version}/c")), 20) == version, "another release's file")
                except FileNotFoundError:
                    require(version <= removed[0], "a published file is missing", version)
            with worker.operation():
                least = saved[0]
                try:
                    version = version_of(read(worker.path("current/c")), 20)
                    require(version >= least, "a path leads through a replaced link", f"{version} after {least}")
                except FileNotFoundError:
                    require(least <= removed[0], "a path through the link leads nowhere", least)

    round.run([publisher], [reader] * 4)


def publish_exchange(round: Round) -> None:
    """Two directories change places with RENAME_EXCHANGE. A path through the public one always leads to a file."""
    exchanges = round.amount(4, 60)
    build(round.path("public"), 0)
    build(round.path("spare"), 1)

    def publisher(worker: Worker) -> None:
        for _ in range(exchanges):
            renameat2(worker.path("spare"), worker.path("public"), RENAME_EXCHANGE)
            worker.count()
            worker.pause()

    def reader(worker: Worker) -> None:
        for is_last in worker.watch():
            with worker.operation():
                version = version_of(read(worker.path("public/a")), 20)
                require(not is_last or version == exchanges % 2, "a reader gets the former directory")

    round.run([publisher], [reader] * 4)


def publish_marker(round: Round) -> None:
    """A job writes its results and then a marker file. Whoever sees the marker finds all results."""
    jobs = round.amount(2, 30)

    def job(worker: Worker) -> None:
        for number in range(jobs):
            build(worker.path(str(number)), number)
            write(worker.path(f"{number}.done"), b"")

    def waiter(worker: Worker) -> None:
        number = 0
        for _ in worker.watch():
            while exists(worker.path(f"{number}.done")):
                with worker.operation():
                    require(version_in(worker.path(str(number))) == number, "another job's results")
                number += 1
        require(number == jobs, "a marker is missing", number)

    round.run([job], [waiter] * 4)


def tree_remove(round: Round) -> None:
    """All workers run `rm -rf` on the same tree. Each entry is removed once, and the others get ENOENT."""
    branches, removals = round.amount(2, 12), shared_numbers(round.crowd)
    os.mkdir(round.path("tree"))
    for branch in range(branches):
        build(round.path(f"tree/{branch}"), 0)

    def remove(worker: Worker, name: str, parent: int | None) -> None:
        worker.count()
        with contextlib.suppress(FileNotFoundError):
            if name in FILES:
                os.unlink(name, dir_fd=parent)
            else:
                directory = os.open(name, os.O_RDONLY | os.O_DIRECTORY, dir_fd=parent)
                os.fstat(directory)
                names = os.listdir(directory)
                for child in worker.random.sample(names, len(names)):
                    remove(worker, child, directory)
                os.close(directory)
                os.rmdir(name, dir_fd=parent)
            removals[worker.rank] += 1

    round.run([lambda worker: remove(worker, worker.path("tree"), None)] * round.crowd)
    require(sum(removals) == 1 + branches * (1 + len(FILES)), "the number of removals is wrong", list(removals))
    require(not any(map(exists, round.paths("tree"))), "a removed tree is still there")


def tree_make(round: Round) -> None:
    """All workers run `mkdir -p` on the same paths, and add a file. Each directory is made once, and has all files."""
    paths, made = round.amount(1, 8), shared_numbers(round.crowd)

    def work(worker: Worker) -> None:
        for number in range(paths):
            for name in f"{number}", f"{number}/x", f"{number}/x/y":
                worker.count()
                try:
                    os.mkdir(worker.path(name))
                    made[worker.rank] += 1
                except FileExistsError:
                    require(exists(worker.path(name)), "mkdir has met a directory that stat does not find")
            write(worker.path(f"{number}/x/y/{worker.rank}"), b"result")

    round.run([work] * round.crowd)
    require(sum(made) == 3 * paths, "the number of made directories is wrong", list(made))
    for number in range(paths):
        require(len(os.listdir(round.path(f"{number}/x/y"))) == round.crowd, "a file is missing")


def tree_prune(round: Round) -> None:
    """Workers make a directory for their file, and remove it if it is empty, as Git does. No file vanishes with it."""
    turns = round.amount(2, 25)

    def work(worker: Worker) -> None:
        directory, own = worker.path("shared"), worker.path(f"shared/{worker.rank}")
        for turn in range(turns):
            while True:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(directory)
                with contextlib.suppress(FileNotFoundError):
                    write(own, text(turn, 1), os.O_EXCL)
                    break
                worker.pause()
            require(version_of(read(own), 1) == turn, "a worker reads its former file")
            os.unlink(own)
            try:
                os.rmdir(directory)
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ENOTEMPTY):
                    raise
            worker.count()
            worker.pause()

    round.run([work] * round.crowd)
    require(not any(map(exists, round.paths("shared"))), "a removed directory is still there")


def tree_recreate(round: Round) -> None:
    """Workers make, inspect and remove the same directory, as with a stale lock. A call may only find it missing."""
    turns = round.amount(5, 60)

    def work(worker: Worker) -> None:
        path = worker.path("lock")
        for _ in range(turns):
            with worker.operation(), contextlib.suppress(FileExistsError):
                os.mkdir(path)
            with worker.operation(), contextlib.suppress(FileNotFoundError), opened(path, os.O_DIRECTORY) as directory:
                os.utime(path)
                os.fstat(directory)
                os.listxattr(directory)
                require(not os.listdir(directory), "an empty directory has entries")
            with worker.operation(), contextlib.suppress(FileNotFoundError):
                os.rmdir(path)

    round.run([work] * round.crowd)


def tree_scan(round: Round) -> None:
    """A directory is scanned as by `ls -l` while temporary files come and go. Each lasting file is listed once."""
    turns, lasting = round.amount(5, 80), [f"lasting-{number:03}" for number in range(round.amount(10, 150))]
    for name in lasting:
        write(round.path(name), b"x")

    def churn(worker: Worker) -> None:
        for turn in range(turns):
            write(worker.path(f"temporary-{worker.rank}-{turn}"), b"x")
            os.unlink(worker.path(f"temporary-{worker.rank}-{turn}"))

    def scan(worker: Worker) -> None:
        for _ in worker.watch():
            with worker.operation():
                names = sorted(os.listdir(worker.path()))
                require([name for name in names if name in lasting] == lasting, "a listing is wrong", names)
                for name in reversed(names[-6:]):
                    require(exists(worker.path(name)) or name not in lasting, "a lasting file is missing", name)

    round.run([churn] * 2, [scan] * 3)


PROTOCOLS = [
    publish_directory,
    publish_file,
    publish_release,
    publish_exchange,
    publish_marker,
    tree_remove,
    tree_make,
    tree_prune,
    tree_recreate,
    tree_scan,
]
