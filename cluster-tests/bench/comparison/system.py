"""What the benchmarks need to know about a file system, and the checks that run before anything is started."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from readbench.cluster import unwind_on_signals
from readbench.network import enter_new_namespace

from .site import Site


class System(Protocol):
    """`name` is the heading of the system's column."""

    name: str

    def describe(self) -> str:
        """Returns the version and the setup. If the system is not installed, this exits with the remedy."""

    def start(self, site: Site) -> None:
        """Starts the servers, mounts every client, and returns when the system can store three copies."""


def require(packages: Mapping[str, str], alternative: str = "") -> None:
    """`packages` maps each program to the Debian package that contains it."""
    if missing := [program for program in packages if not shutil.which(program)]:
        install = " ".join(sorted({packages[program] for program in missing}))
        sys.exit(f"Cannot find {', '.join(missing)}. Run `apt-get install {install}`{alternative}.")


def output_of(*command: str | Path) -> str:
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return result.stdout.strip()


def prepare_machine(gigabytes: int) -> None:
    """Checks the machine, and cuts this process and all of its children off from the machine's network."""
    if os.geteuid() != 0:
        sys.exit("This benchmark creates network namespaces and mounts. Run it as root.")
    require({"ip": "iproute2", "tc": "iproute2", "nsenter": "util-linux", "umount": "mount"})
    if not Path("/dev/fuse").exists():
        sys.exit("/dev/fuse does not exist. Run `modprobe fuse`, or pass the device to the container.")
    directory = tempfile.gettempdir()
    if shutil.disk_usage(directory).free < gigabytes * 10**9:
        sys.exit(f"{directory} has less than {gigabytes} GB free. Set TMPDIR to a directory on a disk with more room.")
    unwind_on_signals()
    os.close(enter_new_namespace())
