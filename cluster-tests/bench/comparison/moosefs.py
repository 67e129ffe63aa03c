"""Sets up MooseFS with three copies of each chunk.

MooseFS raises the priority of its processes by default. That is turned off, because all hosts share the processors.
"""

import re
from pathlib import Path

from .site import SERVERS, Site
from .system import output_of, require

PACKAGES = {
    "mfsmaster": "moosefs-master",
    "mfschunkserver": "moosefs-chunkserver",
    "mfsmount": "moosefs-client",
    "mfssetgoal": "moosefs-client",
    "mfsfileinfo": "moosefs-client",
    "ss": "iproute2",
}
CLIENT_PORT = 9421


class MooseFs:
    """The master on the first host, and a chunk server on each host."""

    name = "MooseFS"

    def describe(self) -> str:
        require(PACKAGES, ", or leave moosefs out of --systems")
        version = output_of("mfsmaster", "-v").split()[1]
        return f"{version}, one master on the first host, not encrypted, and fsync does not flush the disks"

    def start(self, site: Site) -> None:
        master = site.servers[0]
        exports = site.write("exports.cfg", f"{master.address}/24 / rw,admin,maproot=0:0")
        config = configure(site, "master", EXPORTS_FILENAME=exports, TOPOLOGY_FILENAME=site.write("topology.cfg"))
        (site.directory / "master" / "metadata.mfs").write_text("MFSM NEW")
        site.start(master, "master", "mfsmaster", "-f", "-c", config)
        listeners = ("ss", "--no-header", "--listening", "--tcp", f"sport = {CLIENT_PORT}")
        site.wait_until("MooseFS's master", lambda: bool(site.output(master, *listeners)))
        for host in site.servers:
            disks = site.write(f"{host.name}-disks.cfg", str(site.subdirectory(f"{host.name}-disk")))
            config = configure(site, host.name, MASTER_HOST=master.address, HDD_CONF_FILENAME=disks)
            site.start(host, host.name, "mfschunkserver", "-f", "-c", config)
        for host in site.clients:
            site.mounts.append(site.mount(host, host.name, "mfsmount", "-f", "-H", master.address, "-o", "mfsnice=0"))
        site.clients[0].namespace.run("mfssetgoal", str(SERVERS), site.mounts[0])
        site.wait_until("MooseFS's chunk servers", lambda: copies_of_new_file(site) == SERVERS)


def configure(site: Site, name: str, **settings: str | Path) -> Path:
    values = {"WORKING_USER": "root", "WORKING_GROUP": "root", "NICE_LEVEL": 0, "DATA_PATH": site.subdirectory(name)}
    return site.write(f"{name}.cfg", *(f"{key} = {value}" for key, value in {**values, **settings}.items()))


def copies_of_new_file(site: Site) -> int:
    """The master accepts writes before all chunk servers have registered, and then stores fewer copies."""
    script = 'rm -f "$1" && echo probe >"$1" && mfsfileinfo "$1"'
    report = site.output(site.clients[0], "timeout", "10", "sh", "-c", script, "sh", site.mounts[0] / "probe")
    return len(re.findall(r"copy \d+:", report))
