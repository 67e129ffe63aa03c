"""Sets up CephFS with Cairn's guarantees: three replicas, authentication, and encryption of every connection.

The cluster has no manager. A manager takes no part in file operations, and it is the daemon that can send telemetry.
"""

import uuid
from pathlib import Path

from .site import SERVERS, START_SECONDS, Site
from .system import output_of, require

PACKAGES = {
    "ceph": "ceph-common",
    "ceph-authtool": "ceph-common",
    "rados": "ceph-common",
    "monmaptool": "ceph-base",
    "ceph-mon": "ceph-mon",
    "ceph-osd": "ceph-osd",
    "ceph-mds": "ceph-mds",
    "ceph-fuse": "ceph-fuse",
}
# Each OSD stores its data in a sparse file of this size.
DEVICE_BYTES = 10 << 30
PLACEMENT_GROUPS = {"metadata": 16, "data": 32}
FOREGROUND = "-f"
# By default, ceph-fuse lets the kernel serve stale pages, and clients lose each other's updates even under a lock.
NO_PAGE_CACHE = "fuse_disable_pagecache"


class CephFs:
    """One monitor and one metadata server on the first host, and an OSD on each host."""

    name = "CephFS"

    def describe(self) -> str:
        require(PACKAGES, ", or leave cephfs out of --systems")
        version = output_of("ceph-mon", "--version").split()[2]
        return (
            f"{version}, a monitor and an MDS on the first host, encrypted and authenticated. "
            f"The client is ceph-fuse, with `{NO_PAGE_CACHE}` in the rows `shared-*`"
        )

    def start(self, site: Site) -> None:
        first, cluster_id = site.servers[0], str(uuid.uuid4())
        monitor = f"[v2:{first.address}:3300]"
        config = f"--conf={configure(site, cluster_id, monitor)}"
        ceph = ("ceph", config, "--connect-timeout=10")
        create_keys(site, config)

        monitors = site.directory / "monitors"
        first.namespace.run("monmaptool", config, "--create", "--fsid", cluster_id, "--addv", "a", monitor, monitors)
        site.subdirectory("mon.a")
        first.namespace.run("ceph-mon", config, "--id=a", "--mkfs", "--monmap", monitors)
        site.start(first, "mon.a", "ceph-mon", config, "--id=a", FOREGROUND)
        site.wait_until("Ceph's monitor", lambda: cluster_id in site.output(first, *ceph, "fsid"))

        for number, host in enumerate(site.servers):
            osd, osd_id = ("ceph-osd", config, f"--id={number}"), str(uuid.uuid4())
            site.subdirectory(f"osd.{number}")
            first.namespace.run(*ceph, "osd", "new", osd_id, str(number))
            host.namespace.run(*osd, "--mkfs", "--osd-uuid", osd_id)
            site.start(host, f"osd.{number}", *osd, FOREGROUND, f"--crush-location=root=default host={host.name}")
        site.subdirectory("mds.a")
        site.start(first, "mds.a", "ceph-mds", config, "--id=a", FOREGROUND)
        site.wait_until("Ceph's OSDs", lambda: f" {SERVERS} up" in site.output(first, *ceph, "osd", "stat"))

        for pool, groups in PLACEMENT_GROUPS.items():
            first.namespace.run(*ceph, "osd", "pool", "create", pool, str(groups))
        first.namespace.run(*ceph, "fs", "new", "files", "metadata", "data")
        site.wait_until("Ceph's MDS", lambda: "up:active" in site.output(first, *ceph, "mds", "stat"))
        # A listing waits until every placement group of the pool is active.
        for pool in PLACEMENT_GROUPS:
            first.namespace.run("rados", config, f"--rados-osd-op-timeout={START_SECONDS}", "--pool", pool, "ls")
        client = ("ceph-fuse", config, FOREGROUND)
        for host in site.clients:
            site.mounts.append(site.mount(host, host.name, *client))
            site.sharing_mounts.append(site.mount(host, f"{host.name}-sharing", *client, f"--{NO_PAGE_CACHE}=true"))


def configure(site: Site, cluster_id: str, monitor: str) -> Path:
    connections = ("cluster", "service", "client", "mon_cluster", "mon_service", "mon_client")
    return site.write(
        "ceph.conf",
        "[global]",
        f"fsid = {cluster_id}",
        f"mon_host = {monitor}",
        f"public_network = {site.servers[0].address}/24",
        "ms_bind_msgr1 = false",
        *(f"ms_{kind}_mode = secure" for kind in connections),
        *(f"auth_{kind}_required = cephx" for kind in ("cluster", "service", "client")),
        f"osd_pool_default_size = {SERVERS}",
        "osd_pool_default_pg_autoscale_mode = off",
        f"bluestore_block_size = {DEVICE_BYTES}",
        # The monitor would otherwise stop when less than 5% of the disk is free, however large the disk is.
        "mon_data_avail_crit = 0",
        f"keyring = {site.directory}/keyring",
        *(f"{kind}_data = {site.directory}/$name" for kind in ("mon", "osd", "mds")),
        f"run_dir = {site.directory}",
        f"crash_dir = {site.directory}",
        'admin_socket = ""',
        'log_file = ""',
        'mon_cluster_log_file = ""',
    )


def create_keys(site: Site, config: str) -> None:
    tool, host = ("ceph-authtool", config, site.directory / "keyring"), site.servers[0]
    rights = [word for service in ("mon", "osd", "mds") for word in ("--cap", service, "allow *")]
    host.namespace.run(*tool, "--create-keyring")
    for name in ("mon.", "client.admin", "mds.a", *(f"osd.{number}" for number in range(SERVERS))):
        host.namespace.run(*tool, "--name", name, "--gen-key", *rights)
