"""Counts results in shared memory, where they survive a reader that hangs, and prints them."""

import mmap
from dataclasses import dataclass, field

from history import shared_numbers
from oracle import Kind, Wrong

KINDS = list(Kind)
EXAMPLES = 3
EXAMPLE_LENGTH = 400


class Score:
    """The results of one interface under one load. Only one process at a time adds to it."""

    def __init__(self) -> None:
        self.counts = shared_numbers(len(KINDS) + 1)
        self.texts = mmap.mmap(-1, EXAMPLES * EXAMPLE_LENGTH)

    @property
    def calls(self) -> int:
        return self.counts[len(KINDS)]

    @property
    def by_kind(self) -> list[int]:
        return self.counts[: len(KINDS)].tolist()

    @property
    def wrong(self) -> int:
        return sum(self.by_kind)

    def add(self, wrong: Wrong | None, circumstances: str) -> None:
        self.counts[len(KINDS)] += 1
        if not wrong:
            return
        if (slot := self.wrong) < EXAMPLES:
            text = f"{wrong.kind.value}: {wrong.what}; {circumstances}".encode()[:EXAMPLE_LENGTH]
            self.texts[slot * EXAMPLE_LENGTH : slot * EXAMPLE_LENGTH + len(text)] = text
        self.counts[KINDS.index(wrong.kind)] += 1

    def examples(self) -> list[str]:
        starts = range(0, min(self.wrong, EXAMPLES) * EXAMPLE_LENGTH, EXAMPLE_LENGTH)
        return [self.texts[start : start + EXAMPLE_LENGTH].rstrip(b"\0").decode(errors="replace") for start in starts]


@dataclass
class Outcome:
    """The results of all rounds of one load."""

    scores: dict[str, Score]
    rounds: int = 0
    changes: int = 0
    # Processes that failed or hung.
    problems: list[str] = field(default_factory=list)

    def has_passed(self) -> bool:
        return not self.problems and all(score.calls and not score.wrong for score in self.scores.values())

    def report(self, load: str) -> str:
        lines = [f"{load}: {self.changes} changes in {self.rounds} rounds"]
        for call, score in self.scores.items():
            kinds = ", ".join(f"{count} {kind.value}" for kind, count in zip(KINDS, score.by_kind, strict=True))
            verdict = "WRONG" if score.wrong else "ok" if score.calls else "NO CALL"
            lines.append(f"  {load:21}{call:16}{score.calls:8} calls: {kinds}: {verdict}")
            lines += [f"      {example}" for example in score.examples()]
        return "\n".join(lines + [f"  {load}: {problem}" for problem in self.problems])
