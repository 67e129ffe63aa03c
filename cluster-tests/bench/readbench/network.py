"""Two network namespaces, one for the servers and one for a client, with a link between them that can be slowed down.

The namespaces have no names. The kernel removes them and the link when their last process exits.
"""

import ctypes
import os
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager

from .cluster import run

CLONE_NEWNET = 0x40000000
SERVER_ADDRESS = "10.77.0.1"
CLIENT_ADDRESS = "10.77.0.2"
DEVICE = "port"


def call_libc(name: str, *arguments: int) -> None:
    """Python has `os.unshare` and `os.setns` only from version 3.12 on."""
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments) != 0:
        raise SystemExit(f"{name} failed: {os.strerror(ctypes.get_errno())}. Network namespaces need root.")


def enter_new_namespace() -> int:
    call_libc("unshare", CLONE_NEWNET)
    run("ip", "link", "set", "lo", "up")
    return os.open("/proc/self/ns/net", os.O_RDONLY)


class Port(ABC):
    """A link whose speed can be limited."""

    @abstractmethod
    def change_both_ends(self, action: str, *discipline: str) -> None:
        """Runs `tc qdisc` for both devices of the link."""

    @contextmanager
    def limited(self, mbit: int) -> Iterator[None]:
        """Limits the link in both directions."""
        self.change_both_ends("replace", "tbf", "rate", f"{mbit}mbit", "burst", "256k", "latency", "20ms")
        try:
            yield
        finally:
            self.change_both_ends("delete")


class Link(Port):
    """Creating the link moves this process into the servers' namespace for the rest of its life."""

    def __init__(self) -> None:
        self.client = enter_new_namespace()
        self.servers = enter_new_namespace()
        peer = ("peer", "name", DEVICE, "netns", f"/proc/{os.getpid()}/fd/{self.client}")
        run("ip", "link", "add", "name", DEVICE, "type", "veth", *peer)
        run("ip", "address", "add", f"{SERVER_ADDRESS}/24", "dev", DEVICE)
        run("ip", "link", "set", "dev", DEVICE, "up")
        with self.at(self.client):
            run("ip", "address", "add", f"{CLIENT_ADDRESS}/24", "dev", DEVICE)
            run("ip", "link", "set", "dev", DEVICE, "up")

    @contextmanager
    def at(self, namespace: int) -> Iterator[None]:
        """Puts the sockets and processes that are created meanwhile into the namespace."""
        previous = os.open("/proc/self/ns/net", os.O_RDONLY)
        try:
            call_libc("setns", namespace, CLONE_NEWNET)
            yield
        finally:
            call_libc("setns", previous, CLONE_NEWNET)
            os.close(previous)

    def change_both_ends(self, action: str, *discipline: str) -> None:
        for namespace in (self.servers, self.client):
            with self.at(namespace):
                run("tc", "qdisc", action, "dev", DEVICE, "root", *discipline)
