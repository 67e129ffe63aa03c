"""The workloads for large files and synced writes, and the CPU time that the whole machine spends on them."""

import io
import json
import os
import subprocess
import sys
import tarfile
import time
from dataclasses import dataclass
from pathlib import Path

RANDOM = ("--bs=4k", "--runtime=5", "--time_based")
# New random data for every write keeps a file system from deduplicating it.
SEQUENTIAL_WRITE = ("--rw=write", "--bs=1m", "--end_fsync=1", "--refill_buffers")
SEQUENTIAL_READ = ("--rw=read", "--bs=1m")
SYNCED_WRITE = ("--rw=randwrite", "--fdatasync=1", *RANDOM)


@dataclass
class Result:
    """The speed of one run of a workload, and the CPU time that it took for each unit of work."""

    rate: float
    cost: float
    rate_unit: str = "per second"
    cost_unit: str = "CPU ms each"


def busy_seconds() -> float:
    user, nice, system, _idle, _waiting, hard, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + hard + soft) / os.sysconf("SC_CLK_TCK")


def fio(directory: Path, direction: str, *options: str) -> Result:
    """Works on one file of 512 MiB. If an option is repeated, fio uses the last value."""
    if direction == "read":
        Path("/proc/sys/vm/drop_caches").write_text("3")
    command = ["fio", "--output-format=json", "--group_reporting", "--name=file", "--size=512m", "--randrepeat=0"]
    before = busy_seconds()
    output = subprocess.run([*command, "--filename=file", *options], cwd=directory, capture_output=True, check=False)
    busy = busy_seconds() - before
    if output.returncode:
        sys.exit(f"fio failed in {directory}:\n{output.stderr.decode(errors='replace')}")
    total = json.loads(output.stdout[output.stdout.index(b"{") :])["jobs"][0][direction]
    if "--bs=1m" in options:
        return Result(total["bw_bytes"] / 1e6, busy / total["io_bytes"] * 1e9, "MB/s", "CPU s per GB")
    return Result(total["iops"], busy / total["total_ios"] * 1e3)


def write_source_archive(directory: Path, size: int) -> Result:
    """Writes and syncs a tar file of the Rust sources that Cargo has downloaded, up to about `size` bytes."""
    sources = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "registry" / "src"
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for path in sorted(sources.rglob("*.rs")):
            if archive.tell() < size:
                tar.add(path)
    data, start, before = archive.getbuffer(), time.monotonic(), busy_seconds()
    with (directory / "source.tar").open("wb") as file:
        for offset in range(0, len(data), 1 << 20):
            file.write(data[offset : offset + (1 << 20)])
        file.flush()
        os.fsync(file.fileno())
    seconds, busy = time.monotonic() - start, busy_seconds() - before
    return Result(len(data) / seconds / 1e6, busy / len(data) * 1e9, "MB/s", "CPU s per GB")


def append(directory: Path) -> Result:
    """Creates and reads 2,000 files without syncing them, and then appends to 100 of the files and syncs each."""
    paths = [directory / str(number // 250) / str(number) for number in range(2000)]
    for parent in {path.parent for path in paths}:
        parent.mkdir()
    for path in paths:
        path.write_bytes(os.urandom(4096))
    for path in paths:
        path.read_bytes()
    start, before = time.monotonic(), busy_seconds()
    for path in paths[:100]:
        descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)
        os.write(descriptor, bytes(16))
        os.fsync(descriptor)
        os.close(descriptor)
    return Result(100 / (time.monotonic() - start), (busy_seconds() - before) / 100 * 1e3)
