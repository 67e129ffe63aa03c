"""Work queues. Several workers try to claim each task, and exactly one must succeed."""

import contextlib
import os
from collections.abc import Callable

from calls import RENAME_NOREPLACE, read, renameat2, text, version_of, write
from rounds import Round, Worker, shared_numbers
from tally import require

# Gets the worker and the name of a task in `todo`. It raises FileNotFoundError if another worker was first.
Claim = Callable[[Worker, str], None]


def require_one_winner(round: Round, wins: list[memoryview]) -> None:
    for task in range(len(wins[0])):
        winners = [rank for rank, own in enumerate(wins) for _ in range(own[task])]
        with round.tally.recording(f"round {round.number}"):
            require(winners, "nobody has claimed a task", task)
            require(len(winners) == 1, "a task was claimed twice", f"task {task} by the processes {winners}")


def add_file(round: Round, name: str) -> None:
    write(round.path(f"todo/{name}"), b"task")


def compete(round: Round, claim: Claim, add: Callable[[Round, str], None] = add_file, keeps: bool = True) -> None:
    tasks = round.amount(8, 100)
    wins = [shared_numbers(tasks) for _ in range(round.crowd)]
    lists = round.random.random() < 0.7
    os.mkdir(round.path("todo"))
    os.mkdir(round.path("running"))
    for task in range(tasks):
        add(round, str(task))

    def attempt(worker: Worker, task: int) -> None:
        worker.count()
        with contextlib.suppress(FileNotFoundError):
            claim(worker, str(task))
            wins[worker.rank][task] += 1

    def work(worker: Worker) -> None:
        task = -1
        while task < tasks - 1:
            names = filter(str.isdigit, os.listdir(worker.path("todo"))) if lists else [task + 1]
            task = min((number for number in map(int, names) if number > task), default=tasks)
            if task < tasks:
                attempt(worker, task)

    round.run([work] * round.crowd)
    require_one_winner(round, wins)
    for view in round.views:
        names = os.listdir(f"{view}/todo")
        require(not any(map(str.isdigit, names)), "a claimed task is still listed", names)
        names += os.listdir(f"{view}/running")
        require(len(names) == (tasks if keeps else 0), "the number of claimed tasks is wrong", names)


def move(worker: Worker, name: str) -> None:
    os.rename(worker.path(f"todo/{name}"), worker.path(f"running/{name}"))


def claim_rename(round: Round) -> None:
    """All workers rename todo/N to running/N. One succeeds."""
    compete(round, move)


def claim_in_place(round: Round) -> None:
    """All workers rename N to N.run in the same directory. One succeeds."""
    compete(round, lambda worker, name: os.rename(worker.path(f"todo/{name}"), worker.path(f"todo/{name}.run")))


def claim_own_name(round: Round) -> None:
    """Each worker renames a task to a name of its own, and reads it there. One succeeds."""

    def claim(worker: Worker, name: str) -> None:
        own = worker.path(f"running/{name}.{worker.rank}")
        os.rename(worker.path(f"todo/{name}"), own)
        with worker.operation():
            require(read(own) == b"task", "a claimed task has wrong bytes")

    compete(round, claim)


def claim_noreplace(round: Round) -> None:
    """All workers move a task with RENAME_NOREPLACE, as `mv` does. One succeeds, and the others get ENOENT."""

    def claim(worker: Worker, name: str) -> None:
        renameat2(worker.path(f"todo/{name}"), worker.path(f"running/{name}"), RENAME_NOREPLACE)

    compete(round, claim)


def claim_linked(round: Round) -> None:
    """All workers rename a task that has a second link elsewhere. One succeeds."""

    def add(round: Round, name: str) -> None:
        add_file(round, name)
        os.link(round.path(f"todo/{name}"), round.path(f"archived-{name}"))

    compete(round, move, add)


def claim_directory(round: Round) -> None:
    """All workers rename a task that is a directory. One succeeds."""
    compete(round, move, lambda round, name: os.mkdir(round.path(f"todo/{name}")))


def claim_symlink(round: Round) -> None:
    """All workers rename a task that is a symbolic link. One succeeds."""
    compete(round, move, lambda round, name: os.symlink("input", round.path(f"todo/{name}")))


def claim_maildir(round: Round) -> None:
    """All workers link a task to its new name, as readers of a maildir do. One succeeds, and removes the old name."""

    def claim(worker: Worker, name: str) -> None:
        try:
            os.link(worker.path(f"todo/{name}"), worker.path(f"running/{name}"))
        except FileExistsError:
            raise FileNotFoundError from None
        with worker.operation():
            os.unlink(worker.path(f"todo/{name}"))

    compete(round, claim)


def claim_unlink(round: Round) -> None:
    """All workers read a task and remove it. One removal succeeds."""

    def claim(worker: Worker, name: str) -> None:
        require(read(worker.path(f"todo/{name}")) == b"task", "a task has wrong bytes")
        os.unlink(worker.path(f"todo/{name}"))

    compete(round, claim, keeps=False)


def claim_spool(round: Round) -> None:
    """A producer renames complete tasks into a spool, and workers claim, read and remove them. Each runs once."""
    tasks = round.amount(8, 100)
    wins = [shared_numbers(tasks) for _ in range(round.crowd + 1)]
    os.mkdir(round.path("todo"))
    os.mkdir(round.path("running"))

    def produce(worker: Worker) -> None:
        for task in range(tasks):
            write(worker.path("new"), text(task, 20))
            os.rename(worker.path("new"), worker.path(f"todo/{task}"))

    def consume(worker: Worker) -> None:
        for _ in worker.watch():
            for name in os.listdir(worker.path("todo")):
                try:
                    move(worker, name)
                except FileNotFoundError:
                    continue
                wins[worker.rank][int(name)] += 1
                with worker.operation():
                    require(version_of(read(worker.path(f"running/{name}")), 20) == int(name), "another task's bytes")
                    os.unlink(worker.path(f"running/{name}"))

    round.run([produce], [consume] * round.crowd)
    require_one_winner(round, wins)


PROTOCOLS = [
    claim_rename,
    claim_in_place,
    claim_own_name,
    claim_noreplace,
    claim_linked,
    claim_directory,
    claim_symlink,
    claim_maildir,
    claim_unlink,
    claim_spool,
]
