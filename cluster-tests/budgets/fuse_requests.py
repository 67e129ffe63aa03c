"""Prints the FUSE requests of one operation of each workload, for each of several rounds, as JSON.

    fuse_requests.py MOUNT MOUNT ENDPOINT ENDPOINT

A workload gets a new directory, by its path on each mount. For each round it prepares files, and yields the number of
operations and a function that performs them. Rounds are short, so that most see no TTL expire, even on a slow machine.
"""

import contextlib
import http.client
import io
import json
import os
import random
import sqlite3
import subprocess
import sys
import tarfile
import time
from functools import partial
from pathlib import Path

ROUNDS = range(8)
BYTES = random.Random(0)


def requests():
    """Returns the number of FUSE requests that both clients have counted."""
    counts = []
    for endpoint in sys.argv[3:5]:
        with contextlib.closing(http.client.HTTPConnection(endpoint, timeout=60)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        counts += [float(line.split()[-1]) for line in lines if line.startswith("cairn_mount_operations_total{")]
    assert counts, "the clients report no FUSE requests"
    return sum(counts)


def run(*words, data=None):
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    subprocess.run(words, input=data, env=environment, stdout=subprocess.DEVNULL, check=True)


def each(operation, items):
    return len(items), lambda: [operation(item) for item in items]


def write(path, size, mode="wb", is_synced=False):
    with open(path, mode, buffering=0) as file:
        file.write(BYTES.randbytes(size))
        if is_synced:
            os.fsync(file.fileno())


def sync(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def fill(directory, count, size, turns=ROUNDS):
    """Creates a directory of files for each round, and returns the paths of the files by round."""
    rounds = [[directory / f"{turn}/{number}" for number in range(count)] for turn in turns]
    for paths in rounds:
        paths[0].parent.mkdir()
        for path in paths:
            write(path, size)
    sync(directory)
    return rounds


def create(here, _):
    for turn in ROUNDS:
        yield each(partial(write, size=4096), [here / f"{turn}-{number}" for number in range(20)])


def extract(here, _):
    for turn in ROUNDS:
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w") as writer:
            for number in range(40):
                member = tarfile.TarInfo(f"{turn}-{number}")
                member.size = 3000
                writer.addfile(member, io.BytesIO(BYTES.randbytes(member.size)))
        yield 40, partial(run, "tar", "xf", "-", "-C", here, data=archive.getvalue())


def synced_write(here, _):
    def operation(number):
        os.pwrite(file.fileno(), BYTES.randbytes(4096), number * 7919 % 512 * 4096)
        os.fdatasync(file.fileno())

    with open(here / "file", "w+b") as file:
        for turn in ROUNDS:
            yield each(operation, range(5 * turn, 5 * turn + 5))


def synced_append(here, _):
    for paths in fill(here, 5, 4096):
        os.stat(paths[0].parent)
        yield each(partial(write, size=16, mode="ab", is_synced=True), paths)


def safe_save(here, _):
    def operation(_):
        write(here / "new", 1000, is_synced=True)
        os.rename(here / "new", here / "state")
        os.fsync(directory)

    directory = os.open(here, os.O_RDONLY)
    operation(0)
    for _ in ROUNDS:
        yield each(operation, range(3))
    os.close(directory)


def git_add(here, _):
    for paths in fill(here, 40, 10000, range(6)):
        run("git", "init", "--quiet", "--template=", paths[0].parent)
        for path in paths:
            os.stat(path)
        yield len(paths), partial(run, "git", "-C", paths[0].parent, "add", "-A")


def shared_sqlite(here, there):
    def insert(connection):
        connection.execute("insert into t values(?)", (BYTES.randbytes(100),))

    both = [sqlite3.connect(directory / "db", isolation_level=None, timeout=60) for directory in (here, there)]
    both[0].execute("create table t(v)")
    insert(both[1])
    for _ in ROUNDS:
        yield each(insert, both)
    for connection in both:
        connection.close()


def shared_create(here, there):
    write(there / "first", 100)
    for turn in ROUNDS:
        yield each(partial(write, size=100), [(here, there)[number % 2] / f"{turn}-{number}" for number in range(4)])


def stat(here, there):
    for paths in fill(here, 5, 100):
        paths = [there / path.relative_to(here) for path in paths]
        os.stat(paths[0])
        yield each(os.stat, paths[1:])


def repeated(operation, directory):
    for paths in fill(directory, 5, 4096):
        for path in 2 * paths:
            operation(path)
        yield each(operation, paths)


def cached_stat(here, _):
    return repeated(os.stat, here)


def cached_read(here, _):
    return repeated(Path.read_bytes, here)


def listing(here, there):
    # A single slow response takes the TTL from all its entries, so this needs more rounds.
    turns = range(24)
    fill(here, 20, 0, turns)
    # The creator keeps its exclusive leases for a second, within which a fast machine would finish all rounds.
    time.sleep(2)
    for turn in turns:
        os.stat(there / f"{turn}/..")
        yield each(lambda directory: [entry.stat() for entry in os.scandir(directory)], [there / str(turn)])


def remove_tree(here, _):
    for paths in fill(here, 20, 0):
        yield 1, partial(run, "rm", "-r", paths[0].parent)


def measure(workload):
    here, there = (Path(mount, workload.__name__) for mount in sys.argv[1:3])
    here.mkdir()
    for operations, perform in workload(here, there):
        before = requests()
        perform()
        yield (requests() - before) / operations


WORKLOADS = [create, extract, synced_write, synced_append, safe_save, git_add, cached_stat, cached_read, remove_tree]
# These come last, because a recall changes what the kernel may cache afterwards.
WORKLOADS += [stat, listing, shared_create, shared_sqlite]
print(json.dumps({workload.__name__: list(measure(workload)) for workload in WORKLOADS}))
