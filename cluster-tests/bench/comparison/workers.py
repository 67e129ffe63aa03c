"""Runs workloads in child processes, so that a file system that hangs cannot keep the benchmark from cleaning up."""

import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection, wait
from typing import TypeVar

from readbench.cluster import STOP_SIGNALS

Value = TypeVar("Value")
FORK = multiprocessing.get_context("fork")
TIMEOUT_SECONDS = 300
EXIT_SECONDS = 2


def serve(task: Callable[[], object], results: Connection) -> None:
    os.setsid()
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    results.send(task())


def in_workers(tasks: Sequence[Callable[[], Value]]) -> list[Value]:
    """Runs all tasks at the same time and returns their results. The first failure ends the benchmark."""
    workers, pipes = [], []
    results: dict[object, Value] = {}
    deadline = time.monotonic() + TIMEOUT_SECONDS
    try:
        for task in tasks:
            receiver, sender = FORK.Pipe(duplex=False)
            worker = FORK.Process(target=serve, args=(task, sender))
            worker.start()
            workers.append(worker)
            pipes.append(receiver)
            sender.close()
        while pending := [pipe for pipe in pipes if pipe not in results]:
            ready = wait(pending, deadline - time.monotonic())
            if not ready:
                sys.exit(f"The workload did not finish within {TIMEOUT_SECONDS} s.")
            results.update((pipe, pipe.recv()) for pipe in pending if pipe in ready)
        return [results[pipe] for pipe in pipes]
    except EOFError:
        sys.exit("The workload failed. The reason is above.")
    finally:
        for worker in workers:
            worker.kill()
            if worker.pid:
                with suppress(ProcessLookupError):
                    os.killpg(worker.pid, signal.SIGKILL)
        # A process that waits for a FUSE client cannot exit before that client answers or is killed.
        deadline = time.monotonic() + EXIT_SECONDS
        for worker in workers:
            worker.join(max(0, deadline - time.monotonic()))


def in_worker(task: Callable[[], Value]) -> Value:
    return in_workers([task])[0]
