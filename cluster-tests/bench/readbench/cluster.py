"""Starts a local cluster and its clients, reads the clients' counters, and removes everything afterwards."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

TIMEOUT_SECONDS = 60
MIN_CACHE_MIB = 16
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def run(*command: str | Path) -> None:
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    if result.returncode:
        sys.exit(f"`{' '.join(map(str, command))}` failed:\n{result.stdout}")


def unwind_on_signals() -> None:
    """Makes the first signal run the clean-up code, and keeps later signals from interrupting that code."""

    def stop(number: int, _frame: object) -> None:
        for each in STOP_SIGNALS:
            signal.signal(each, signal.SIG_IGN)
        sys.exit(128 + number)

    for number in STOP_SIGNALS:
        signal.signal(number, stop)


@contextmanager
def temporary_directory(parent: Path | None = None) -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(prefix="cairn-bench-", dir=parent))
    try:
        yield path
    finally:
        run("rm", "-rf", "--one-file-system", path)


def cache_flags(directory: Path, size_bytes: int) -> list[str]:
    return [f"--cache-dir={directory}", f"--cache-size={max(MIN_CACHE_MIB, size_bytes >> 20)}M", "--cache-free=1%"]


@dataclass
class Client:
    """A running client, and the time that it took to mount."""

    path: Path
    metrics_address: str
    mount_seconds: float

    def fetched_bytes(self) -> float:
        return self.counter("cairn_mount_get_bytes_total")

    def leader_requests(self) -> float:
        """Counts all requests, including renewals. `cairn_mount_cache_misses_total` counts fewer, and lags behind."""
        return self.counter("cairn_calls_total", 'service="metadata"')

    def counter(self, name: str, label: str = "") -> float:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.metrics_address}/metrics", timeout=TIMEOUT_SECONDS) as response:
            lines = response.read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name + "{") and label in line)


@dataclass
class Cluster:
    """One metadata server and one chunk server. `directory` holds their data, the mount points and the caches."""

    programs: Path
    directory: Path

    def cairnctl(self, *arguments: str | Path) -> None:
        run(self.programs / "cairnctl", *arguments)

    @contextmanager
    def mount(self, flags: Sequence[str] = (), local_files: bool = False) -> Iterator[Client]:
        """Runs a new client in the current network namespace."""
        with socket.create_server(("127.0.0.1", 0)) as probe:
            address = f"127.0.0.1:{probe.getsockname()[1]}"
        path = Path(tempfile.mkdtemp(prefix="mount-", dir=self.directory))
        log = path.with_suffix(".log")
        command = [
            str(self.programs / "cairn-mount"),
            f"--config={self.directory}/data/config/mount1.toml",
            f"--metrics={address}",
            f"--local-files={str(local_files).lower()}",
            *flags,
            str(path),
        ]
        # Older releases ignore the variable, but would refuse the flag.
        environment = {**os.environ, "CAIRN_RECOVERY_DIR": f"{self.directory}/recovery"}
        start = time.monotonic()
        with log.open("w") as output:
            process = subprocess.Popen(command, stdout=output, stderr=output, env=environment, start_new_session=True)
        try:
            while not path.is_mount():
                if process.poll() is not None or time.monotonic() - start > TIMEOUT_SECONDS:
                    sys.exit(f"`{' '.join(command)}` did not mount:\n{log.read_text()}")
                time.sleep(0.001)
            yield Client(path, address, time.monotonic() - start)
        finally:
            stop_client(process, path)


def stop_client(process: subprocess.Popen[bytes], path: Path) -> None:
    def unmount(*options: str) -> bool:
        return subprocess.run(["umount", *options, path], capture_output=True, check=False).returncode == 0

    try:
        if unmount():
            process.wait(TIMEOUT_SECONDS)
    finally:
        process.kill()
        process.wait()
        unmount("--lazy")


@contextmanager
def local_cluster(programs: Path, address: str | None = None) -> Iterator[Cluster]:
    if os.geteuid() != 0:
        sys.exit("This benchmark drops the kernel's caches. Run it as root.")
    if not (programs / "cairnctl").is_file():
        sys.exit(f"{programs} does not contain cairnctl. Name the directory of the programs, such as target/release.")
    with temporary_directory() as directory:
        cluster, data, first = Cluster(programs.resolve(), directory), directory / "data", directory / "first"
        try:
            # The first mount only creates the configuration and the certificate that all later clients use.
            listen = [f"--address={address}"] if address else []
            cluster.cairnctl("dev", "up", "--data", data, "--meta=1", "--chunk=1", "--mount", first, *listen)
            run("umount", first)
            yield cluster
        finally:
            if data.exists():
                cluster.cairnctl("dev", "down", "--data", data)
