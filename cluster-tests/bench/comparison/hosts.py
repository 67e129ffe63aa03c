"""Hosts on one switch. Each host is a network namespace, and none of them has a route to anything else.

The namespaces have no names. The kernel removes them and their links when the last descriptor and process are gone.
"""

import os
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from readbench.cluster import run
from readbench.network import CLONE_NEWNET, DEVICE, Port, call_libc, enter_new_namespace


class Namespace:
    """A new network namespace, which lasts until the stack is closed."""

    def __init__(self, stack: ExitStack) -> None:
        with open("/proc/self/ns/net", "rb") as previous:
            descriptor = enter_new_namespace()
            call_libc("setns", previous.fileno(), CLONE_NEWNET)
        stack.callback(os.close, descriptor)
        self.path = f"/proc/{os.getpid()}/fd/{descriptor}"

    def command(self, *arguments: str | Path) -> list[str]:
        return ["nsenter", f"--net={self.path}", *map(str, arguments)]

    def run(self, *arguments: str | Path) -> None:
        run(*self.command(*arguments))


@dataclass
class Host(Port):
    """`name` is also the name of the switch's end of the host's link."""

    name: str
    address: str
    namespace: Namespace
    switch: Namespace

    def change_both_ends(self, action: str, *discipline: str) -> None:
        for namespace, device in ((self.namespace, DEVICE), (self.switch, self.name)):
            namespace.run("tc", "qdisc", action, "dev", device, "root", *discipline)


def connected_hosts(stack: ExitStack, names: list[str], mtu: int) -> list[Host]:
    switch, hosts = Namespace(stack), []
    switch.run("ip", "link", "add", "name", "switch", "up", "type", "bridge")
    for number, name in enumerate(names, start=1):
        host = Host(name, f"10.78.0.{number}", Namespace(stack), switch)
        far_end = ("peer", "name", DEVICE, "mtu", str(mtu), "netns", host.namespace.path)
        switch.run("ip", "link", "add", "name", name, "mtu", str(mtu), "type", "veth", *far_end)
        switch.run("ip", "link", "set", "dev", name, "master", "switch", "up")
        host.namespace.run("ip", "address", "add", f"{host.address}/24", "dev", DEVICE)
        host.namespace.run("ip", "link", "set", "dev", DEVICE, "up")
        hosts.append(host)
    return hosts
