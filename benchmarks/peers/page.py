"""Saves the record of a run, and renders it between markers in the performance page and the README.

The benchmarks do this when given ``--page``. ``python -m benchmarks.peers.page`` renders the saved
records again without measuring.
"""

from __future__ import annotations

import json
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.overload.tables import tables as overload_tables
from benchmarks.peers.figures import (
    BOOKMARKS,
    EMBEDDED_LEVELS,
    FLOOR,
    LEVELS,
    OURS,
    PEERS,
    POSTGRESQL,
    PYSYNCOBJ,
    RATES,
    ROWS,
    SECURE_PEERS,
    SECURE_RATES,
    TARGETS,
    WEB_DISTANCE,
    WEB_PEERS,
    WIDE_AREA,
    WIDE_AREA_DELAYS_MS,
    WIDE_AREA_LOADS,
    Record,
    Samples,
    SiteLoad,
    Target,
    embedded_rate,
    figure,
    is_met,
    measured,
    rate,
    ratio,
)
from benchmarks.peers.headlines import HEADLINES, Headline

if TYPE_CHECKING:
    from matplotlib.figure import Figure

ROOT = Path(__file__).resolve().parents[2]
RECORDS_NAME = "benchmarks/results"
PAGE_NAME = "docs/internals/performance.md"
README_NAME = "README.md"
PLOT_NAME = "docs/plots/throughput.svg"
WIDE_AREA_PLOT_NAME = "docs/plots/wide-area.svg"

BEGIN = "<!-- measured by benchmarks.{} from here on -->"
END = "<!-- measured by benchmarks.{} up to here -->"

COLORS = {OURS: "#0072b2", "etcd": "#d55e00", "ZooKeeper": "#e69f00", "NATS": "#009e73"}
"""A colorblind-safe palette."""

_BOOKMARKS_METHOD = (
    "In every system, a connection stands for a user, who keeps cookies and sends each request to"
    " the next process. A user who has updated a row reads it back, and must see that update."
    " In the rows *with bookmarks*, our service has the [middleware](../develop/embedding.md),"
    " and reads with `max_age=1`. Such a read may miss another user's write of the last second."
    " The other columns repeat their figures."
)
_DISTANCE_METHOD = (
    "One more run delays the packets between the replicas, but not those of the users:"
)


class PageInvalid(Exception):
    """A page does not contain both markers exactly once and in order."""


def section(record: Record) -> str:
    """Return the main table with its conditions and plot."""
    samples = record["samples"]
    cells = [
        [
            row,
            *(number(figure(samples, each, row)) for each in COLORS),
            number(figure(samples, FLOOR, row), ""),
            times(ratio(samples, row, SECURE_PEERS if row in SECURE_RATES else PEERS)),
        ]
        for row in (*ROWS, *(row for row in SECURE_RATES if figure(samples, OURS, row)))
    ]
    plot = PLOT_NAME.replace("docs/", "../")
    return "\n\n".join(
        [
            measured_on(record),
            table(["", *COLORS, FLOOR, "ratio to the best peer"], cells),
            f"![Durable writes per second over writes in flight]({plot})",
        ]
    )


def embedded_section(record: Record) -> str:
    """Return the table that compares an embedded replica with PySyncObj, with its conditions."""
    samples, systems = record["samples"], (OURS, *PYSYNCOBJ)
    cells = [
        [
            row,
            *(number(figure(samples, each, row)) for each in systems),
            times(ratio(samples, row, PYSYNCOBJ)),
        ]
        for row in map(embedded_rate, EMBEDDED_LEVELS)
    ]
    heads = ["", *systems, "ratio to the better PySyncObj"]
    return f"{measured_on(record)}\n\n{table(heads, cells)}"


def tpcc_section(record: Record) -> str:
    """Return the table that compares TPC-C with PostgreSQL, with its conditions."""
    return _postgresql_section(record, "unofficial TPC-C", POSTGRESQL)


def web_section(record: Record) -> str:
    """Return the tables of the web service on one site and on three, with their conditions.

    Bookmarks get rows of their own, so that no reader takes them for linearizable reads.
    """
    near: Samples = {}
    distant: Samples = {}
    for system, figures in record["samples"].items():
        for row, values in figures.items():
            if row.endswith(WEB_DISTANCE):
                distant.setdefault(system, {})[row.removesuffix(f", {WEB_DISTANCE}")] = values
            else:
                near.setdefault(system, {})[row] = values
    has_bookmarks = BOOKMARKS in near
    for row, values in near.pop(BOOKMARKS, {}).items():
        for system, figures in near.items():  # the others have no such mode, and repeat their row
            figures[f"with bookmarks: {row}"] = values if system == OURS else figures.get(row, [])
    text = measured_on(record)
    if near:
        text = _postgresql_section({**record, "samples": near}, "90 % reads", WEB_PEERS)
    if has_bookmarks:
        text += f"\n\n{wrapped(_BOOKMARKS_METHOD)}"
    if distant:
        text += f"\n\n{wrapped(_DISTANCE_METHOD)}\n\n{_cases_table(distant, WEB_DISTANCE)}"
    return text


def _postgresql_section(record: Record, corner: str, peers: Sequence[str]) -> str:
    samples = record["samples"]
    systems = [*(each for each in samples if each not in peers), *peers]
    cells = [
        [
            row,
            *(number(figure(samples, each, row)) for each in systems),
            *(times(ratio(samples, row, [each])) for each in peers),
        ]
        for row in dict.fromkeys(row for figures in samples.values() for row in figures)
    ]
    heads = [corner, *systems, *(f"ratio to {each.split()[-1]}" for each in peers)]
    return f"{measured_on(record)}\n\n{table(heads, cells)}"


def conduit_section(record: Record) -> str:
    """Return a table of the Conduit example, with a column for each case, and its conditions."""
    return _cases_section(record, "articles")


def distance_section(record: Record) -> str:
    """Return the table of bulk transfers, with a column for each round trip, and its conditions."""
    return _cases_section(record, "seconds, at a round trip of")


def _cases_section(record: Record, corner: str) -> str:
    return f"{measured_on(record)}\n\n{_cases_table(record['samples'], corner)}"


def _cases_table(samples: Samples, corner: str) -> str:
    rows = dict.fromkeys(row for figures in samples.values() for row in figures)
    cells = [[row, *(number(figure(samples, each, row), "") for each in samples)] for row in rows]
    return table([corner, *samples], cells)


def large_state_section(record: Record) -> str:
    """Return the table of memory, restart and join times, with its conditions."""
    samples = record["samples"]
    heads = dict.fromkeys(head for figures in samples.values() for head in figures)
    cells = [[case, *(number(figure(samples, case, head)) for head in heads)] for case in samples]
    return f"{measured_on(record)}\n\n{table(['system, entries', *heads], cells)}"


def overload_section(record: Record) -> str:
    """Return the tables of loads, bad links and large values, with their conditions."""
    tables = (table(heads, rows) for heads, rows in overload_tables(record["samples"]).items())
    return "\n\n".join([measured_on(record), *tables])


def wide_area_section(record: Record) -> str:
    """Return the table of the wide-area case with its conditions and plot."""
    samples = record["samples"]
    cells = [
        [
            load.row,
            *(number(figure(samples, each, load.row)) for each in COLORS),
            times(ratio(samples, load.row, load.peers)),
        ]
        for load in WIDE_AREA_LOADS
    ]
    latencies = table(["p50 ms", *COLORS, "ratio to the best peer"], cells)
    plot = WIDE_AREA_PLOT_NAME.replace("docs/", "../")
    return f"{measured_on(record)}\n\n{latencies}\n\n![Latency of one write at each site]({plot})"


def headlines(records: Mapping[str, Record]) -> str:
    """Return the README's table, from the saved records of all benchmarks."""
    shown = [(each, records[each.benchmark]) for each in HEADLINES if each.benchmark in records]
    cells = [_headline_cells(each, record["samples"]) for each, record in shown]
    versions = dict.fromkeys(record["versions"].get(OURS, "unknown") for _, record in shown)
    cores = dict.fromkeys(str(record["machine"]["cores"]) for _, record in shown)
    conditions = (
        f"Measured with {OURS} {' and '.join(versions)}."
        f" All processes of a run share one machine with {' or '.join(cores)} cores."
    )
    if main := records.get("peers"):
        peers = (f"{name} {main['versions'][name]}" for name in PEERS if name in main["versions"])
        conditions += f" Key-value rounds last {main['window_s']:g} s, against {', '.join(peers)}."
    heads = ["", OURS, "best other system", "our speed / theirs (range of the rounds)"]
    return f"{table(heads, cells)}\n\n{wrapped(conditions)}"


def _headline_cells(headline: Headline, samples: Samples) -> list[str]:
    ours = figure(samples, headline.ours, headline.row)
    if not headline.peers:
        return [headline.label, number(ours), "not compared", ""]
    best = headline.best_peer(samples)
    if not ours or best is None:
        return [headline.label, number(ours), number(None), ""]
    theirs, peer = best
    gains = list(
        map(headline.gain, *(samples[each][headline.row] for each in (headline.ours, peer)))
    )
    gain = f"{times(headline.gain(ours, theirs))} ({times(min(gains))} to {times(max(gains))})"
    return [headline.label, number(ours), f"{number(theirs)} ({headline.peers[peer]})", gain]


def measured_on(record: Record) -> str:
    """Return a paragraph with the run's machine and versions."""
    machine = (
        "{cores} cores ({processor}), {memory_gib} GiB of memory, {file_system},"
        " Linux {kernel} and Python {python}"
    ).format_map(record["machine"])
    versions = (f"{name} {version}" for name, version in record["versions"].items())
    window = f" of {record['window_s']:g} s" if record["window_s"] else ""
    rounds = "One round" if record["rounds"] == 1 else f"Medians of {record['rounds']} rounds"
    sentences = [
        f"{rounds}{window}, on {machine}.",
        f"Other processes used {record['other_cores']:g} cores.",
        f"Versions: {', '.join(versions)}.",
    ]
    return wrapped(" ".join(sentences))


def wrapped(paragraph: str) -> str:
    """Wrap a paragraph like the manual's other prose."""
    return textwrap.fill(paragraph, 120, break_long_words=False, break_on_hyphens=False)


def missed(samples: Samples) -> str:
    """Return the numbers of met, missed and unmeasured targets, and a table of the missed ones."""
    values = [(target, measured(samples, target)) for target in TARGETS]
    known = [(target, value) for target, value in values if value is not None]
    cells = [
        [
            label(target),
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
    heads = ["", "target", "measured", FLOOR]
    return f"{text}.\n\n{table(heads, cells)}" if cells else f"{text}."


def label(target: Target) -> str:
    """Return the name of a target's figure."""
    if not target.peers:
        return target.row
    of = target.peers[0] if len(target.peers) == 1 else "the best peer"
    return f"{target.row}: times {of}'s"


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table."""
    lines = [heads, ["---"] * len(heads), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def number(value: float | None, placeholder: str = "not measured") -> str:
    """Format a value with three significant digits, or as an integer from 100 upward."""
    if value is None:
        return placeholder
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def times(value: float | None) -> str:
    """Format a ratio. An unknown ratio is left blank."""
    return "" if value is None else f"{value:.2f}"


@contextmanager
def _plot(path: Path) -> Iterator[Figure]:
    """Yield a figure, and save it as SVG. The output is deterministic."""
    import matplotlib as mpl  # takes a second to load
    from matplotlib.figure import Figure

    with mpl.rc_context():
        mpl.rcdefaults()  # ignore the user's matplotlibrc
        mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": PLOT_NAME, "font.size": 9})
        image = Figure(figsize=(6.4, 3.8), layout="constrained")
        yield image
        path.parent.mkdir(parents=True, exist_ok=True)
        image.savefig(path, format="svg", metadata={"Date": None, "Creator": None})


def draw(samples: Samples, path: Path) -> None:
    """Plot throughput against writes in flight."""
    with _plot(path) as image:
        axes = image.subplots()
        for name, color in COLORS.items():
            rates = {level: figure(samples, name, rate("write", level)) for level in LEVELS}
            known = {level: each for level, each in rates.items() if each is not None}
            axes.plot([*known], [*known.values()], marker="o", color=color, label=name)
        axes.set_xscale("log", base=2)
        axes.set_yscale("log")
        axes.set_xticks(LEVELS, [f"{level:,}" for level in LEVELS])
        axes.set_xlabel("writes in flight")
        axes.set_ylabel("durable writes/s")
        axes.grid(color="#dddddd", linewidth=0.5)
        axes.legend(frameon=False)


def draw_wide_area(samples: Samples, path: Path) -> None:
    """Plot the latency of one write at each site, with a panel per delay."""
    sites = ("leader", "follower")
    with _plot(path) as image:
        panels = image.subplots(1, len(WIDE_AREA_DELAYS_MS))
        for axes, delay_ms in zip(panels, WIDE_AREA_DELAYS_MS, strict=True):
            rows = [SiteLoad(delay_ms, "write", site, 1).row for site in sites]
            for index, (name, color) in enumerate(COLORS.items()):
                heights = [figure(samples, name, row) or 0.0 for row in rows]
                positions = [site + 0.2 * index - 0.3 for site in range(len(sites))]
                axes.bar(positions, heights, 0.2, color=color, label=name)
            axes.set_xticks(range(len(sites)), [f"at the {site}" for site in sites])
            axes.set_title(f"sites {delay_ms} ms apart")
        panels[0].set_ylabel("one write, p50 ms")
        panels[-1].legend(frameon=False)


SECTIONS = {
    "conduit": conduit_section,
    "distance": distance_section,
    "embedded": embedded_section,
    "large_state": large_state_section,
    "overload": overload_section,
    "peers": section,
    "restarts": conduit_section,
    "tpcc": tpcc_section,
    "web": web_section,
    WIDE_AREA: wide_area_section,
}
"""The function that renders each benchmark's part of the performance page."""


def replaced(page: str, benchmark: str, part: str) -> str:
    """Return the page with the text between a benchmark's markers replaced.

    Raises:
        PageInvalid: The markers are missing, repeated or out of order.
    """
    begin, end = BEGIN.format(benchmark), END.format(benchmark)
    if page.count(begin) != 1 or page.count(end) != 1 or page.index(end) < page.index(begin):
        raise PageInvalid(f"the page needs, once and in this order: {begin} and {end}")
    return f"{page.partition(begin)[0]}{begin}\n\n{part}\n\n{end}{page.partition(end)[2]}"


def write(benchmark: str, record: Record, root: Path = ROOT) -> None:
    """Save a benchmark's record in the source tree at ``root``, and update its pages and plot."""
    # The record is saved first, so that an invalid page does not lose the run.
    path = root / RECORDS_NAME / f"{benchmark}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(record, indent=1) + "\n", encoding="utf-8")
    for name, marker, part in (
        (PAGE_NAME, benchmark, SECTIONS[benchmark](record)),
        (README_NAME, "headlines", headlines(read_records(root))),
    ):
        text = replaced((root / name).read_text("utf-8"), marker, part)
        (root / name).write_text(text, encoding="utf-8")
    if benchmark == "peers":
        draw(record["samples"], root / PLOT_NAME)
    elif benchmark == WIDE_AREA:
        draw_wide_area(record["samples"], root / WIDE_AREA_PLOT_NAME)


def finish(benchmark: str, record: Record, *, updates_pages: bool) -> None:
    """End a benchmark program, with the failures and exit status 1 if a system has failed."""
    if updates_pages:
        write(benchmark, record)
    for name, texts in record["failures"].items():
        print(f"failed: {name}: {'; '.join(texts)}", file=sys.stderr)
    if record["failures"]:
        raise SystemExit(1)


def read_records(root: Path = ROOT) -> dict[str, Record]:
    """Return the saved records, by benchmark."""
    paths = sorted((root / RECORDS_NAME).glob("*.json"))
    return {path.stem: json.loads(path.read_text(encoding="utf-8")) for path in paths}


if __name__ == "__main__":
    for saved in read_records().items():
        write(*saved)
