"""Plays one round: a new file, one load, and a process for each of some interfaces."""

import contextlib
import enum
import functools
import os
import random
import time
from dataclasses import dataclass

from history import FIRST_SIZE, contents, shared_numbers
from interfaces import INTERFACES, Descriptor
from loads import Load, Stage
from processes import Hang, Processes
from results import Outcome, Score

# A pausing reader lets this many changes pass, so that a client can come to regard it as idle.
PAUSE = 12
# The changes after which a reader opens the file for the second time, and between further opens.
FIRST_REOPEN, NEXT_REOPEN = 4, 200


class Pace(enum.Enum):
    SPIN = "spinning"
    JUMP = "pausing"
    MIXED = "mixed"


class Progress(enum.IntEnum):
    STARTED = 0
    # The reader has used its first descriptors, before any change and any use of the other mount.
    READY = 1
    # It has used descriptors that it opened beside the changes.
    REOPENED = 2


@dataclass
class Plan:
    calls: list[str]
    pace: Pace
    # Whether the readers also open the file with O_RDWR.
    has_writable: bool

    def __str__(self) -> str:
        company = "+".join(self.calls) if len(self.calls) <= 3 else f"{len(self.calls)} interfaces"
        return f"{company}, {self.pace.value}"


def plan_round(number: int, calls: list[str], chance: random.Random) -> Plan:
    """Readers provoke races for each other, but also refresh caches for each other, so their company varies."""
    if number == 0:
        return Plan(calls, Pace.SPIN, True)
    if number == 1:
        return Plan([call for call in calls if not INTERFACES[call].refreshes_size] or calls, Pace.JUMP, False)
    if number == 2:
        return Plan([call for call in calls if INTERFACES[call].refreshes_size] or calls, Pace.MIXED, False)
    count = min(len(calls), chance.choice((1, 1, 2, 3, len(calls))))
    return Plan(chance.sample(calls, count), chance.choice(list(Pace)), chance.random() < 0.5)


class Round:
    def __init__(self, load: Load, plan: Plan, paths: tuple[str, str], name: str, seed: str) -> None:
        self.load, self.plan, self.name, self.seed = load, plan, name, seed
        self.local, self.remote = paths
        self.cast = load.cast()
        self.history = self.cast.history
        self.progress = shared_numbers(len(plan.calls))
        # Whether the load must stop, and whether the readers must.
        self.stops = shared_numbers(2)

    def play(self, seconds: float, user: int | None, outcome: Outcome) -> None:
        end = time.monotonic() + seconds
        processes = Processes(user)
        try:
            processes.start("the creation", self.create)
            processes.join()
            if not processes.failed:
                self.perform(processes, end, outcome)
            processes.start("the removal", self.remove)
            processes.join()
        except Hang as hang:
            outcome.problems.append(f"{self.name}: {hang}")
            raise
        finally:
            processes.kill()
            outcome.rounds += 1
            outcome.changes += self.history.changes()
            outcome.problems += [f"{self.name}: {failure}" for failure in processes.failed]

    def perform(self, processes: Processes, end: float, outcome: Outcome) -> None:
        for index, call in enumerate(self.plan.calls):
            processes.start(call, functools.partial(self.read, index, outcome.scores[call]))
        if processes.wait_for(lambda: self.behind(Progress.READY), 0):
            for name, actor in self.cast.actors.items():
                chance = random.Random(f"{self.seed} {name}")
                stage = Stage(self.local, self.remote, chance, lambda: bool(self.stops[0]))
                processes.start(name, functools.partial(actor, stage))
            processes.wait_for(self.unfinished, end)
        self.stops[0] = 1
        processes.join(self.cast.actors)
        self.stops[1] = 1
        processes.join()

    def behind(self, progress: Progress) -> list[str]:
        return [call for call, reached in zip(self.plan.calls, self.progress, strict=True) if reached < progress]

    def unfinished(self) -> list[str]:
        return list(self.cast.actors) if self.history.changes() < self.load.changes else self.behind(Progress.REOPENED)

    def create(self) -> None:
        with open(self.local, "xb") as file:
            file.write(contents(0, FIRST_SIZE, 0))
            file.flush()
            os.fsync(file.fileno())

    def remove(self) -> None:
        for path in self.local, f"{self.local}.copy":
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)

    def open_files(self, flags: int | None, when: str) -> list[Descriptor]:
        if flags is None:
            return [Descriptor(-1, "by path", False)]
        modes = {"O_RDONLY": os.O_RDONLY} | ({"O_RDWR": os.O_RDWR} if self.plan.has_writable else {})
        return [
            Descriptor(os.open(self.local, mode | flags), f"{name} opened {when}", mode == os.O_RDWR)
            for name, mode in modes.items()
        ]

    def read(self, index: int, score: Score) -> None:
        call = self.plan.calls[index]
        chance = random.Random(f"{self.seed} {call}")
        interface = INTERFACES[call](self.local, self.history, chance)
        interface.prepare()
        pauses = self.plan.pace is Pace.JUMP or (self.plan.pace is Pace.MIXED and chance.random() < 0.5)
        circumstances = f"{self.name}, {self.plan}"

        def check(files: list[Descriptor], wants_newest: bool) -> None:
            for file in chance.sample(files, len(files)):
                score.add(interface.check(file, wants_newest), f"{file.name}; {circumstances}")

        early, late, reopen_at = self.open_files(interface.flags, "before the load"), list[Descriptor](), FIRST_REOPEN
        check(early, True)
        self.progress[index] = Progress.READY
        self.await_changes(1)
        while not self.stops[1]:
            if pauses:
                # All pausing readers wake at the same changes, so that the mount is silent in between.
                self.await_changes((self.history.changes() // PAUSE + 1) * PAUSE)
            elif chance.random() < 0.1:
                # The load needs a processor too.
                time.sleep(0.0003)
            check(early + late, pauses)
            if interface.flags is not None and self.history.changes() >= reopen_at:
                for file in late:
                    file.close()
                late = self.open_files(interface.flags, "beside the load")
                reopen_at = self.history.changes() + NEXT_REOPEN
            elif late or interface.flags is None:
                self.progress[index] = Progress.REOPENED
        check(early + late, True)

    def await_changes(self, count: int) -> None:
        while self.history.changes() < count and not self.stops[1]:
            time.sleep(0.001)
