"""Puts a run into ``docs/performance.md`` and ``README.md``: what stands between two marks there.

``python -m benchmarks.peers --page`` does it after a run, ``python -m benchmarks.peers.page`` once
more from the run's record.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import cast

from benchmarks.peers.figures import (
    ALONE,
    FLOOR,
    LEVELS,
    MEMORY,
    OURS,
    PAUSE,
    RATES,
    ROWS,
    TARGETS,
    Record,
    Samples,
    Target,
    figure,
    is_met,
    measured,
    rate,
)

ROOT = Path(__file__).resolve().parents[2]
RECORD_NAME = "benchmarks/results/peers.json"
PAGE_NAME = "docs/performance.md"
README_NAME = "README.md"
PLOT_NAME = "docs/plots/throughput.svg"

BEGIN = "<!-- measured by benchmarks.peers from here on -->"
END = "<!-- measured by benchmarks.peers up to here -->"

HEADLINES = {
    rate("write", 64): "durable writes per second with 64 in flight",
    ALONE: "ms for one write at a time",
    PAUSE: "s failover time after the leader is killed",
    MEMORY: "MiB of memory per replica after 100,000 writes",
}

COLOURS = {OURS: "#0072b2", "etcd": "#d55e00", "ZooKeeper": "#e69f00", "NATS": "#009e73"}
"""Which people who see colours differently can tell apart."""


class PageInvalid(Exception):
    """The page does not have the two marks, in order and once."""


def section(record: Record) -> str:
    """Return the measured part of the page."""
    samples = record["samples"]
    cells = [
        [
            row,
            *(number(figure(samples, each, row)) for each in COLOURS),
            number(figure(samples, FLOOR, row), ""),
        ]
        for row in ROWS
    ]
    plot = PLOT_NAME.removeprefix("docs/")
    return "\n\n".join(
        [
            measured_on(record),
            table(["", *COLOURS, FLOOR], cells),
            f"![Durable writes per second over writes in flight]({plot})",
        ]
    )


def headlines(record: Record) -> str:
    """Return the measured part of the README."""
    lines = []
    for row, what in HEADLINES.items():
        ours, *peers = ((name, number(figure(record["samples"], name, row))) for name in COLOURS)
        lines.append(f"- {ours[1]} {what} ({', '.join(map(' '.join, peers))})")
    return "\n".join(lines)


def measured_on(record: Record) -> str:
    """Return when, on what and with which versions it was measured, and what went wrong."""
    machine = (f"{key.replace('_', ' ')} {value}" for key, value in record["machine"].items())
    versions = (f"{name} {version}" for name, version in record["versions"].items())
    failures = (f"**{name}: {'; '.join(said)}.**" for name, said in record["failures"].items())
    lines = [
        f"{record['date']}, medians of {record['rounds']} rounds of {record['window_s']:g} s.",
        f"{', '.join(machine)}; other work used {record['other_cores']:g} cores.",
        f"{', '.join(versions)}.",
    ]
    return " ".join([*lines, *failures])


def missed(samples: Samples) -> str:
    """Return the targets that a run missed, how many it met, and how many it cannot tell of."""
    values = [(target, measured(samples, target)) for target in TARGETS]
    known = [(target, value) for target, value in values if value is not None]
    cells = [
        [
            asked(target),
            f"{'≥' if target.row in RATES else '≤'} {target.bound:g}",
            number(value),
            number(measured(samples, target, FLOOR), ""),
        ]
        for target, value in known
        if not is_met(target, value)
    ]
    text = f"{len(known) - len(cells)} of {len(values)} were met, {len(cells)} missed"
    if len(known) < len(values):
        text += f", {len(values) - len(known)} not measured"
    heads = ["", "asked", "measured", FLOOR]
    return f"{text}.\n\n{table(heads, cells)}" if cells else f"{text}."


def asked(target: Target) -> str:
    """Return what a target's figure is."""
    if not target.peers:
        return target.row
    of = target.peers[0] if len(target.peers) == 1 else "the best peer"
    return f"{target.row}: times {of}'s"


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table."""
    lines = [heads, ["---"] * len(heads), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def number(value: float | None, lacking: str = "not measured") -> str:
    """Return three digits, or all in front of the point."""
    if value is None:
        return lacking
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def draw(samples: Samples, path: Path) -> None:
    """Draw writes per second over writes in flight, as SVG; equal figures give equal files."""
    import matplotlib as mpl  # takes a second to load
    from matplotlib.figure import Figure

    with mpl.rc_context():
        mpl.rcdefaults()  # whatever the user's own file says
        mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": PLOT_NAME, "font.size": 9})
        image = Figure(figsize=(6.4, 3.8), layout="constrained")
        axes = image.subplots()
        for name, colour in COLOURS.items():
            rates = {level: figure(samples, name, rate("write", level)) for level in LEVELS}
            known = {level: each for level, each in rates.items() if each is not None}
            axes.plot([*known], [*known.values()], marker="o", color=colour, label=name)
        axes.set_xscale("log", base=2)
        axes.set_yscale("log")
        axes.set_xticks(LEVELS, [f"{level:,}" for level in LEVELS])
        axes.set_xlabel("writes in flight")
        axes.set_ylabel("durable writes/s")
        axes.grid(color="#dddddd", linewidth=0.5)
        axes.legend(frameon=False)
        path.parent.mkdir(parents=True, exist_ok=True)
        image.savefig(path, format="svg", metadata={"Date": None, "Creator": None})


def replaced(page: str, part: str) -> str:
    """Return the page with its measured part replaced.

    Raises:
        PageInvalid: Nobody can tell where that is.
    """
    before, begin, rest = page.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end or BEGIN in rest or END in before + after:
        raise PageInvalid(f"the page needs, once and in this order: {BEGIN} and {END}")
    return f"{before}{BEGIN}\n\n{part}\n\n{END}{after}"


def write(record: Record, root: Path = ROOT) -> None:
    """Write the record, both pages and the plot below the root of a tree."""
    path = root / RECORD_NAME  # first: whatever is wrong with a page, the run is not lost
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(record, indent=1) + "\n", encoding="utf-8")
    parts = {PAGE_NAME: section(record), README_NAME: headlines(record)}
    texts = {name: replaced((root / name).read_text("utf-8"), part) for name, part in parts.items()}
    draw(record["samples"], root / PLOT_NAME)
    for name, text in texts.items():
        (root / name).write_text(text, encoding="utf-8")


def read_record(root: Path = ROOT) -> Record:
    """Read the record of the run that the page is of."""
    return cast("Record", json.loads((root / RECORD_NAME).read_text(encoding="utf-8")))


if __name__ == "__main__":
    write(read_record())
