"""Plays one round of a protocol: a new directory, and processes that are spread over its views."""

import contextlib
import mmap
import os
import pickle
import random
import shutil
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from typing import BinaryIO

from tally import Tally, Violation

# Only detects a hang. A round takes a few seconds at most.
HANG_SECONDS = 300


class Abandoned(BaseException):
    """Another process of the round has failed, so this one may wait in vain."""


def shared_numbers(count: int) -> memoryview:
    """Returns zeros in memory that later processes share. It tells the truth, whatever the file system does."""
    return memoryview(mmap.mmap(-1, 8 * count)).cast("q")


class Round:
    def __init__(self, views: list[str], number: int, seed: str) -> None:
        self.views = views
        self.number = number
        self.seed = seed
        self.random = random.Random(seed)
        self.tally = Tally()
        self.crowd = self.random.choice([4, 4, 6])

    def path(self, name: str = "") -> str:
        return os.path.join(self.views[0], name)

    def paths(self, name: str = "") -> list[str]:
        return [os.path.join(view, name) for view in self.views]

    def amount(self, least: int, most: int) -> int:
        """Doubles with each round, so that a short run is cheap also on a slow machine."""
        return min(most, least << min(self.number, 20))

    def run(self, actors: Sequence["Work"], observers: Sequence["Work"] = ()) -> None:
        """Runs each function in a process of its own, and returns when all have ended."""
        team = Team(len(actors), len(actors) + len(observers))
        children: dict[int, BinaryIO] = {}
        try:
            for rank, work in enumerate([*actors, *observers]):
                reading, writing = os.pipe()
                if (child := os.fork()) == 0:
                    try:
                        with open(writing, "wb") as pipe:
                            pickle.dump(Worker(self, team, rank).perform(work), pipe)
                    finally:
                        os._exit(0)
                os.close(writing)
                children[child] = os.fdopen(reading, "rb")
            for child, results in list(children.items()):
                result = results.read()
                children.pop(child).close()
                status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
                if not result:
                    raise Violation("a process has died", f"status {status}")
                self.tally.add(pickle.loads(result))
        finally:
            for child, results in children.items():
                os.kill(child, signal.SIGKILL)
                os.waitpid(child, 0)
                results.close()
        if team.has_failed[0]:
            raise Abandoned


class Team:
    """What the processes of a round know of each other."""

    def __init__(self, actors: int, size: int) -> None:
        self.actors = actors
        self.meetings = shared_numbers(size)
        self.has_ended = shared_numbers(size)
        self.has_failed = shared_numbers(1)


class Worker:
    """One process of a round."""

    def __init__(self, round: Round, team: Team, rank: int) -> None:
        self.rank = rank
        self.team = team
        self.views = round.views
        self.view = rank % len(round.views)
        self.random = random.Random(f"{round.seed} {rank}")
        self.tally = Tally()
        self.place = f"round {round.number}, process {rank}, view {self.view}"
        self.longest_pause = self.random.choice([0, 0.0002, 0.001, 0.004])

    def path(self, name: str = "") -> str:
        return os.path.join(self.views[self.view], name)

    def perform(self, work: "Work") -> Tally:
        try:
            self.meet(len(self.team.meetings))
            work(self)
        except Abandoned:
            pass
        except Exception as error:  # noqa: BLE001
            self.tally.record(error, self.place)
            self.team.has_failed[0] = 1
        self.team.has_ended[self.rank] = 1
        return self.tally

    def count(self, operations: int = 1) -> None:
        self.tally.operations += operations

    @contextlib.contextmanager
    def operation(self) -> Iterator[None]:
        """Counts a step after whose failure the round can go on. Any other failure ends the round."""
        self.count()
        with self.tally.recording(self.place):
            yield

    def pause(self, least: float = 0) -> None:
        """Every loop that waits for another process calls this."""
        if self.team.has_failed[0]:
            raise Abandoned
        if seconds := least + self.random.random() * self.longest_pause:
            time.sleep(seconds)
        else:
            os.sched_yield()

    def meet(self, count: int = 0) -> None:
        """Waits until all actors have called this as often."""
        meetings = self.team.meetings
        meetings[self.rank] += 1
        while min(meetings[: count or self.team.actors]) < meetings[self.rank]:
            self.pause(0.0002)

    def watch(self) -> Iterator[bool]:
        """Loops while an actor runs, and once more afterwards. Yields whether this is the last time."""
        while not all(self.team.has_ended[: self.team.actors]):
            yield False
            self.pause()
        self.pause()
        yield True


Work = Callable[[Worker], None]
Protocol = Callable[[Round], None]


def report_hang(*_: object) -> None:
    raise Violation(f"a round has not ended within {HANG_SECONDS} s")


def play(name: str, protocol: Protocol, views: list[str], seed: int, tally: Tally, keeps: bool) -> None:
    number, begun = tally.rounds, time.monotonic()
    round = Round([f"{view}/{name}-{number}" for view in views], number, f"{seed} {name} {number}")
    # The first view prepares the round, and has the first actor.
    round.random.shuffle(round.views)
    signal.signal(signal.SIGALRM, report_hang)
    signal.alarm(HANG_SECONDS)
    with round.tally.recording(f"round {number}"), contextlib.suppress(Abandoned):
        os.mkdir(round.path())
        protocol(round)
    if not (keeps and round.tally.violations and not tally.violations):
        with round.tally.recording(f"after round {number}"):
            shutil.rmtree(round.random.choice(round.views))
    signal.alarm(0)
    tally.add(round.tally)
    tally.rounds += 1
    tally.seconds += time.monotonic() - begun
