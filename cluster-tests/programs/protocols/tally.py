"""Counts the operations and violations of a protocol, and reports them."""

import collections
import contextlib
import dataclasses
import errno
import os
import traceback
from collections.abc import Iterator


class Violation(Exception):
    """An invariant is broken. Violations are counted by `kind`, which therefore contains nothing that varies."""

    def __init__(self, kind: str, example: object = "") -> None:
        super().__init__(kind)
        self.kind = kind
        self.example = str(example)[:300]


def require(holds: object, kind: str, example: object = "") -> None:
    if not holds:
        raise Violation(kind, example)


def as_violation(error: Exception) -> Violation:
    if isinstance(error, Violation):
        return error
    here = os.path.dirname(__file__)
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename.startswith(here)]
    name = errno.errorcode.get(error.errno or 0, "OSError") if isinstance(error, OSError) else type(error).__name__
    places = " > ".join(f"{os.path.basename(frame.filename)}:{frame.lineno}" for frame in frames[-2:])
    return Violation(f"{name} from `{frames[-1].line}`", f"{error} at {places}")


@dataclasses.dataclass
class Tally:
    rounds: int = 0
    seconds: float = 0
    operations: int = 0
    violations: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    examples: dict[str, str] = dataclasses.field(default_factory=dict)
    # What the manual admits for this kernel.
    excused: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)

    def record(self, error: Exception, place: str) -> None:
        violation = as_violation(error)
        self.violations[violation.kind] += 1
        self.examples.setdefault(violation.kind, f"{place}: {violation.example}")

    @contextlib.contextmanager
    def recording(self, place: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.record(error, place)

    def add(self, other: "Tally") -> None:
        self.operations += other.operations
        self.violations += other.violations
        self.excused += other.excused
        self.examples = other.examples | self.examples

    def has_passed(self) -> bool:
        return self.operations > 0 and not self.violations

    def report(self, name: str) -> str:
        verdict = "ok" if self.has_passed() else "FAILED" if self.violations else "FAILED: did no work"
        counts = f"{self.rounds:5} rounds {self.seconds:6.1f} s {self.operations:8} operations"
        lines = [f"{name:22}{counts} {self.violations.total():6} violations  {verdict}"]
        lines += [f"    {count} x {kind} ({self.examples[kind]})" for kind, count in self.violations.most_common()]
        lines += [f"    excused: {count} x {kind}" for kind, count in self.excused.most_common()]
        return "\n".join(lines)
