"""The rows of the comparison: which workload runs on which client, how large it is, and which figures it yields."""

from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from . import data_path, parallel, sharing, small_files
from .data_path import SEQUENTIAL_READ, SEQUENTIAL_WRITE, SYNCED_WRITE, Result
from .site import Site
from .table import Figure, Wrong
from .workers import in_worker

# Maps the label of each figure to its value.
Figures = Mapping[str, Figure]
PORT_MBIT = 400
PORT_MB_PER_SECOND = PORT_MBIT // 8
# With ports this slow, the links limit four clients on one machine, so a figure shows how many are in use at once.
PARALLEL_PORT_MBIT = 100
LIMITED_SHAPES = ("own-files", "one-file-segments", "one-file-strided")
FILE_MIB = 256
SECONDS = 3


def fio(directory: Path, direction: str, *options: str) -> Result:
    # Without --thread, fio starts its job in a new session, which would outlive an interrupted worker.
    return in_worker(lambda: data_path.fio(directory, direction, "--thread", f"--size={FILE_MIB}m", *options))


def large_file(site: Site) -> list[Path]:
    """Returns the directory of the file of the row `write` on each mount. If that row was left out, it runs now."""
    directories = sharing.new_directory(site.mounts, "large")
    if not in_worker((directories[0] / "file").exists):
        write(site)
    return directories


def small(site: Site) -> Figures:
    rates = in_worker(partial(small_files.rates, sharing.new_directory(site.mounts, "small")[0]))
    return {f"files of 4 KiB: {step}, per second": rate for step, rate in rates.items()}


def write(site: Site) -> Figures:
    result = fio(sharing.new_directory(site.mounts, "large")[0], "write", *SEQUENTIAL_WRITE)
    return {"sequential write, MB/s": result.rate, "sequential write, CPU seconds per GB (less is better)": result.cost}


def read(site: Site) -> Figures:
    """The second client reads, because dropping the kernel's caches does not empty the writer's own cache."""
    return {"cold sequential read, MB/s": fio(large_file(site)[1], "read", *SEQUENTIAL_READ).rate}


def limited_write(site: Site) -> Figures:
    directory = sharing.new_directory(site.mounts, "limited")[0]
    with site.clients[0].limited(PORT_MBIT):
        rate = fio(directory, "write", *SEQUENTIAL_WRITE).rate
    return {
        f"sequential write through a port of {PORT_MBIT} Mbit/s, MB/s": rate,
        f"the same as a share of the port's {PORT_MB_PER_SECOND} MB/s": rate / PORT_MB_PER_SECOND,
    }


def source_write(site: Site) -> Figures:
    directory = sharing.new_directory(site.mounts, "source")[0]
    result = in_worker(partial(data_path.write_source_archive, directory, FILE_MIB << 20))
    return {"write of a tar file of source code, MB/s": result.rate}


def synced_append(site: Site) -> Figures:
    result = in_worker(partial(data_path.append, sharing.new_directory(site.mounts, "burst")[0]))
    return {"synced appends after a burst of creates, per second": result.rate}


def synced_write(site: Site) -> Figures:
    result = fio(large_file(site)[0], "write", *SYNCED_WRITE, f"--runtime={SECONDS}")
    return {"4 KiB write and fdatasync, per second": result.rate}


def shared(workload: str, activity: str, site: Site) -> Figures:
    directories = sharing.new_directory(site.sharing_mounts or site.mounts, workload)
    outcome = sharing.share(sharing.WORKLOADS[workload], directories, SECONDS)
    return {f"two clients {activity}, per second": Wrong(outcome.error) if outcome.error else outcome.rate()}


def shape(name: str, site: Site) -> Figures:
    description, rates = parallel.SHAPES[name]
    return {f"{description}: {label}": rate for label, rate in rates(sharing.new_directory(site.mounts, name))}


def limited_shape(name: str, site: Site) -> Figures:
    description, rates = parallel.SHAPES[name]
    directories = sharing.new_directory(site.mounts, f"limited-{name}")
    with ExitStack() as stack:
        for host in site.clients:
            stack.enter_context(host.limited(PARALLEL_PORT_MBIT))
        figures = dict(rates(directories))
    return {f"{description}, ports of {PARALLEL_PORT_MBIT} Mbit/s: {label}": rate for label, rate in figures.items()}


# These rows need `parallel.CLIENTS` clients, and get new clusters.
PARALLEL_ROWS: dict[str, Callable[[Site], Figures]] = {
    **{name: partial(shape, name) for name in parallel.SHAPES},
    **{f"limited-{name}": partial(limited_shape, name) for name in LIMITED_SHAPES},
}
# The rows run in this order. Random writes come last, because they cause defragmentation in the background.
ROWS: dict[str, Callable[[Site], Figures]] = {
    "small-files": small,
    "write": write,
    "read": read,
    "limited-write": limited_write,
    "source-write": source_write,
    "shared-create": partial(shared, "create", "create files in one directory"),
    "shared-append": partial(shared, "append", "append to one file"),
    "shared-counter": partial(shared, "flock", "increment a counter under flock"),
    "shared-sqlite": partial(shared, "sqlite", "insert into one SQLite database"),
    "synced-append": synced_append,
    "synced-write": synced_write,
}
