"""Reads from the metrics of Cairn's clients how often a timer has ended a wait."""

import collections
import urllib.request

from tally import Tally, Violation

NAME_WAITS = "cairn_mount_name_waits_total"
KERNEL_TIMEOUTS = "cairn_mount_kernel_timeouts_total"
# A busy machine alone can cause these timeouts.
UNDER_LOAD = [f'wait="{wait}"' for wait in ("pages", "written_pages", "releases", "lookup", "size", "directory")]


class Waits:
    def __init__(self, addresses: list[str], is_idle: bool) -> None:
        self.addresses = addresses
        self.is_idle = is_idle
        self.seen = self.read()

    def read(self) -> collections.Counter[str]:
        counts: collections.Counter[str] = collections.Counter()
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for address in self.addresses:
            with direct.open(f"http://{address}/metrics", timeout=60) as response:
                lines = response.read().decode().splitlines()
            if not any(line.startswith("cairn_mount_") for line in lines):
                raise OSError(f"{address} does not serve the metrics of a client")
            for line in lines:
                if line.startswith((NAME_WAITS, KERNEL_TIMEOUTS)):
                    series, value = line.rsplit(" ", 1)
                    counts[series] += int(float(value))
        return counts

    def check(self, tally: Tally) -> None:
        """Charges the waits since the last check to the round that has just ended."""
        before, self.seen = self.seen, self.read()
        for series, count in (self.seen - before).items():
            if self.is_idle or not any(label in series for label in UNDER_LOAD):
                tally.record(Violation(f"a timer has ended a wait: {series}", count), f"round {tally.rounds - 1}")
            else:
                tally.excused[series] += count
