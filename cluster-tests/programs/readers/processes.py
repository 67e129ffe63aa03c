"""Runs functions in processes of their own, and notices those that fail or hang."""

import os
import signal
import time
import traceback
from collections.abc import Callable, Container

from raw_calls import LIBC

PR_SET_PDEATHSIG = 1
# Far longer than a call waits on a healthy cluster, even in an emulator.
PATIENCE = 60


class Hang(Exception):
    """Processes are PATIENCE seconds late."""


class Processes:
    def __init__(self, user: int | None) -> None:
        self.user = user
        self.running: dict[int, str] = {}
        self.failed: list[str] = []

    def start(self, name: str, work: Callable[[], None]) -> None:
        if child := os.fork():
            self.running[child] = name
            return
        status = 1
        try:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            if self.user is not None:
                os.chdir("/")
                os.setgroups([])
                os.setgid(self.user)
                os.setuid(self.user)
            LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
            work()
            status = 0
        finally:
            if status:
                traceback.print_exc()
            os._exit(status)

    def reap(self) -> None:
        for child in list(self.running):
            ended, status = os.waitpid(child, os.WNOHANG)
            if ended:
                name = self.running.pop(child)
                if status:
                    self.failed.append(f"{name} FAILED with status {os.waitstatus_to_exitcode(status)}")

    def wait_for(self, awaited: Callable[[], list[str]], earliest: float) -> bool:
        """Waits until nobody is awaited and the earliest time has come. Returns False if a process ends first."""
        count, limit = len(self.running), max(earliest, time.monotonic()) + PATIENCE
        while (names := awaited()) or time.monotonic() < earliest:
            self.pause(names, limit)
            if len(self.running) < count:
                return False
        return True

    def join(self, only: Container[str] | None = None) -> None:
        limit = time.monotonic() + PATIENCE
        while names := [name for name in self.running.values() if only is None or name in only]:
            self.pause(names, limit)

    def pause(self, awaited: list[str], limit: float) -> None:
        if time.monotonic() > limit:
            raise Hang(f"HUNG: {', '.join(awaited)}")
        time.sleep(0.004)
        self.reap()

    def kill(self) -> None:
        """Does not wait, because a process that hangs in a file system may not die."""
        for child in self.running:
            os.kill(child, signal.SIGKILL)
        self.running.clear()
