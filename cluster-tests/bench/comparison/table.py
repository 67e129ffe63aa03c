"""Formats results as Markdown tables."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass


@dataclass
class Wrong:
    """Takes the place of the speed of a run that stored a wrong result."""

    reason: str


Figure = float | Wrong


def median(runs: Sequence[Figure]) -> Figure:
    """One wrong run makes the whole figure wrong."""
    for run in runs:
        if isinstance(run, Wrong):
            return run
    return statistics.median(run for run in runs if not isinstance(run, Wrong))


def ratio(first: Figure, second: Figure) -> str:
    return "" if isinstance(first, Wrong) or isinstance(second, Wrong) else number(first / second)


def number(value: Figure) -> str:
    if isinstance(value, Wrong):
        return "**WRONG**"
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def line(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |"


def heading(cells: Sequence[str]) -> str:
    return f"{line(cells)}\n{'|---' * len(cells)}|"


def comparison(runs: Mapping[str, Mapping[str, Sequence[Figure]]], systems: Sequence[str], subject: str) -> str:
    """`runs` has the values of each figure for each system. The ratios divide the subject's median by the others'."""
    others = [name for name in systems if name != subject] if subject in systems else []
    lines = [heading(["Workload", *systems, *(f"Ratio to {name}" for name in others)])]
    notes = []
    for label, values in runs.items():
        medians = {name: median(values[name]) for name in systems}
        ratios = [ratio(medians[subject], medians[name]) for name in others]
        lines.append(line([label, *map(number, medians.values()), *ratios]))
        for name, figure in medians.items():
            if isinstance(figure, Wrong):
                notes.append(f'\n**{name} stored a wrong result** in the row "{label}": {figure.reason}.')
    return "\n".join(lines + notes)
