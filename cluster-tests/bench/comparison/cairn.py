"""Sets up Cairn as in the section "Manual setup" of docs/deploy.md, with default settings."""

import json
import math
import os
import re
import sys
from dataclasses import dataclass
from pathlib import Path

from .site import SERVERS, Site
from .system import output_of

METADATA_PORT = 7001
CHUNK_PORT = 7101
# Today's defaults are spelled out, so that a baseline runs with the same settings.
TRASH_KEEP_S = 86400
MOUNT_FLAGS = ("--nosuid", "--nodev")


@dataclass
class Cairn:
    """The build of Cairn whose programs are in one directory. With an erasure code, each host has several chunk servers."""

    name: str
    programs: Path
    code: str | None = None
    mount_flags: tuple[str, ...] = ()

    def chunk_ports(self) -> range:
        """Returns the ports of the chunk servers on each host."""
        shards = sum(map(int, self.code.split("+"))) if self.code else 1
        return range(CHUNK_PORT, CHUNK_PORT + math.ceil(shards / SERVERS))

    def describe(self) -> str:
        for program in ("cairnctl", "cairn-meta", "cairn-chunk", "cairn-mount"):
            if not os.access(self.programs / program, os.X_OK):
                sys.exit(
                    f"{self.programs} does not contain {program}. "
                    "Run `cargo build --release`, and name the directory of the programs, such as target/release."
                )
        version = output_of(self.programs / "cairn-mount", "--version").removeprefix("cairn-mount ")
        coded = f", the class {self.code} on {len(self.chunk_ports())} chunk servers per host" if self.code else ""
        return f"{version}, a metadata server on each server host, encrypted and authenticated{coded}"

    def start(self, site: Site) -> None:
        pki, first, cairnctl = site.directory / "pki", site.servers[0], self.programs / "cairnctl"
        members = [f"--metadata={host.name}-meta={host.address}:{METADATA_PORT}" for host in site.servers]
        first.namespace.run(cairnctl, "cluster", "init", "--dir", pki, *members)
        for host in site.servers:
            name, program = f"{host.name}-meta", self.programs / "cairn-meta"
            listen = f"{host.address}:{METADATA_PORT}"
            config = configure(site, name, data=site.directory / name, listen=listen, trash_keep_s=TRASH_KEEP_S)
            host.namespace.run(program, "format", config, "--members", pki / "members.toml")
            site.start(host, name, program, config)
        chunk_servers = [(host, port) for host in site.servers for port in self.chunk_ports()]
        for host, port in chunk_servers:
            name = f"{host.name}-chunk{port}"
            first.namespace.run(cairnctl, "cluster", "issue", "--dir", pki, "--role=chunk", "--name", name)
            config = configure(site, name, data=site.directory / name, listen=f"{host.address}:{port}")
            site.start(host, name, self.programs / "cairn-chunk", config)

        def read_status() -> str:
            return site.output(first, cairnctl, "status", "--json", "--config", pki / "admin.toml")

        def is_ready() -> bool:
            status = read_status()
            return all(f"{host.address}:{port}" in status for host, port in chunk_servers)

        def is_coded() -> bool:
            listed = site.output(first, cairnctl, "class", "set", "/", str(self.code), "--config", pki / "admin.toml")
            return "server" in listed and "being placed" not in listed and "(unknown)" not in listed

        def uses_all_servers() -> bool:
            owners = re.search(r'"owners": \[([^]]*)\]', read_status())
            return owners is not None and len(owners[1].split(",")) == len(chunk_servers)

        def is_placed() -> bool:
            return '"moving_partitions": 0,' in read_status()

        def has_trash() -> bool:
            return f'"keep_s": {TRASH_KEEP_S},' in read_status()

        site.wait_until("Cairn's servers", is_ready)
        site.wait_until("the trash", has_trash)
        if self.code:
            site.wait_until(f"the class {self.code}", is_coded)
        site.wait_until("partitions for every chunk server", uses_all_servers)
        site.wait_until("the placement of the partitions", is_placed)
        # Older releases ignore the variable, but would refuse the setting.
        environment = ("env", f"CAIRN_RECOVERY_DIR={site.directory}/recovery")
        for host in site.clients:
            first.namespace.run(cairnctl, "cluster", "issue", "--dir", pki, "--role=mount", "--name", host.name)
            flags = (configure(site, host.name), *MOUNT_FLAGS, *self.mount_flags)
            client = (*environment, self.programs / "cairn-mount", *flags)
            site.mounts.append(site.mount(host, host.name, *client))


def configure(site: Site, name: str, **settings: str | int | Path) -> str:
    """Writes the configuration file of a server or client, and returns the option that selects it."""
    pki = site.directory / "pki"
    values = {
        "name": name,
        "metadata": [f"{host.address}:{METADATA_PORT}" for host in site.servers],
        **settings,
        "identity.ca": pki / "ca.pem",
        "identity.certificate": pki / f"{name}.pem",
        "identity.key": pki / f"{name}.key",
    }
    lines = [f"{key} = {json.dumps(value, default=str, ensure_ascii=False)}" for key, value in values.items()]
    return f"--config={site.write(f'{name}.toml', *lines)}"
