"""Prints measured figures beside their goals."""

from dataclasses import dataclass
from typing import Literal


@dataclass
class Figure:
    what: str
    value: float
    bound: Literal["at most", "at least"]
    goal: float
    details: str = ""

    def report(self) -> bool:
        """Prints the figure, and returns whether it meets its goal."""
        met = self.value <= self.goal if self.bound == "at most" else self.value >= self.goal
        verdict, details = "met" if met else "MISSED", f" ({self.details})" if self.details else ""
        print(f"{self.what}: {self.value:.3g}, goal {self.bound} {self.goal:g}, {verdict}{details}", flush=True)
        return met
