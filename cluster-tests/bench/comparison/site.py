"""The hosts, processes, mounts and data of one running file system. Leaving `new_site` removes all of them."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from readbench.cluster import STOP_SIGNALS, run, temporary_directory

from .hosts import Host, connected_hosts

SERVERS = 3
MTU = 1500
START_SECONDS = 120
LOG_LINES = 15


def is_mounted(path: Path) -> bool:
    """Asks only the kernel, because a `stat` would wait for the client."""
    escaped = str(path).replace(" ", r"\040")
    return any(line.split()[1] == escaped for line in Path("/proc/self/mounts").read_text().splitlines())


def detach(path: Path) -> None:
    if is_mounted(path):
        run("umount", "--lazy", "--internal-only", "--no-canonicalize", path)


def kill(process: subprocess.Popen[bytes]) -> None:
    """Ends the process and its children. The data is thrown away, so nothing needs an orderly shutdown."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Site:
    """Three server hosts and some client hosts.

    `mounts` has a mount point for each client. So has `sharing_mounts`, if the system needs other mount options when
    clients work on the same file.
    """

    def __init__(self, stack: ExitStack, clients: int, mtu: int) -> None:
        self.stack = stack
        self.directory = stack.enter_context(temporary_directory()).resolve()
        names = [f"server{number + 1}" for number in range(SERVERS)]
        hosts = connected_hosts(stack, names + [f"client{number + 1}" for number in range(clients)], mtu)
        self.servers, self.clients = hosts[:SERVERS], hosts[SERVERS:]
        self.mounts: list[Path] = []
        self.sharing_mounts: list[Path] = []
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}

    def subdirectory(self, name: str) -> Path:
        path = self.directory / name
        path.mkdir(mode=0o700)
        return path

    def write(self, name: str, *lines: str) -> Path:
        path = self.directory / name
        path.write_text("".join(f"{line}\n" for line in lines))
        return path

    def start(self, host: Host, name: str, *command: str | Path) -> None:
        """Starts a program that stays in the foreground."""
        with (self.directory / f"{name}.log").open("w") as log:
            self.daemons[name] = subprocess.Popen(
                host.namespace.command(*command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                start_new_session=True,
            )
            self.stack.callback(kill, self.daemons[name])

    def mount(self, host: Host, name: str, *command: str | Path) -> Path:
        """Starts a client with a new mount point as its last argument, and returns the mount point."""
        path = self.subdirectory(name)
        self.stack.callback(detach, path)
        self.start(host, name, *command, path)
        self.wait_until(f"the mount on {host.name}", lambda: is_mounted(path))
        return path

    def output(self, host: Host, *command: str | Path) -> str:
        """Runs a command that asks about the state of the system. If the command fails, the answer is empty."""
        result = subprocess.run(host.namespace.command(*command), capture_output=True, text=True, check=False)
        return "" if result.returncode else result.stdout

    def wait_until(self, what: str, is_ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + START_SECONDS
        while not is_ready():
            self.check_daemons()
            if time.monotonic() > deadline:
                logs = "\n".join(map(self.end_of_log, self.daemons))
                sys.exit(f"{logs}\nGave up waiting for {what} after {START_SECONDS} s. The logs are above.")
            time.sleep(0.1)

    def check_daemons(self) -> None:
        for name, process in self.daemons.items():
            if process.poll() is not None:
                sys.exit(f"{self.end_of_log(name)}\n{name} exited with status {process.returncode}. Its log is above.")

    def end_of_log(self, name: str) -> str:
        lines = (self.directory / f"{name}.log").read_text(errors="replace").splitlines()
        return "\n".join(f"{name}: {line}" for line in lines[-LOG_LINES:])


@contextmanager
def new_site(clients: int, mtu: int = MTU) -> Iterator[Site]:
    stack = ExitStack()
    try:
        yield Site(stack, clients, mtu)
    finally:
        # A signal must not interrupt a step of the clean-up. It takes effect afterwards.
        previous = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        try:
            stack.close()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, previous)
