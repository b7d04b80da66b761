"""A matplotlib plot of latency, throughput and faults over time.

The result is inline SVG, and is deterministic. Colors are CSS variables, which the page's style
sheet defines. The SVG contains no strings from the run, only placeholders that ``page`` replaces
with escaped text.
"""

from __future__ import annotations

import io
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from jepsen_like.report.facts import Band, Phase
from jepsen_like.report.operations import NS_PER_SECOND, Operation, Outcome
from jepsen_like.report.quantiles import quantile

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

SCATTER_POINTS_MAX = 3_000
"""The maximum number of operations that are plotted individually.

A longer history is drawn as a heat map with percentiles.
"""
HEAT_MAP_MARKERS_MAX = 1_500
"""The maximum number of markers on a heat map, for each of the outcomes fail and unknown."""
FAULT_INTERVALS_MAX = 400
"""The maximum number of faults drawn. The page notes how many were omitted."""
FAULT_LANES_MAX = 14
"""The maximum number of fault types, each of which gets a lane."""
NAME_CHARS_MAX = 16
"""The maximum length of a fault or phase name."""
AXES_WIDTH_PT = 640.0
"""The approximate width of the axes, in points."""
PHASE_LABEL_ROWS, PHASE_CHAR_WIDTH_PT = 3, 4.8
HEAT_MAP_COLUMNS, HEAT_MAP_ROWS = 240, 64
"""The resolution of the heat map."""
TIME_BUCKETS = 120
"""The number of time buckets for throughput and percentiles."""
BUCKET_OPERATIONS_MIN = 10
"""The least mean size of a throughput bucket. With less, each operation would look like a burst."""

FOREGROUND_COLOR = "#010101"
GRID_COLOR = "#020202"
OK_COLOR = "#030303"
FAIL_COLOR = "#040404"
INFO_COLOR = "#050505"
FAULT_COLOR = "#060606"
BACKGROUND_COLOR = "#070707"
"""Placeholder colors, replaced by CSS variables so that light and dark themes both work."""
CSS_VARIABLES = {
    FOREGROUND_COLOR: "var(--ink)",
    GRID_COLOR: "var(--line)",
    OK_COLOR: "var(--ok)",
    FAIL_COLOR: "var(--fail)",
    INFO_COLOR: "var(--info)",
    FAULT_COLOR: "var(--fault)",
    BACKGROUND_COLOR: "var(--ground)",
}
HEAT_MAP_COLOR = (0.17, 0.47, 0.75)
"""The heat map color. CSS cannot restyle a bitmap, so this blue suits both themes."""
MARKER_BY_OUTCOME: Mapping[Outcome, tuple[str, str]] = {
    "ok": ("o", OK_COLOR),
    "fail": ("x", FAIL_COLOR),
    "info": ("^", INFO_COLOR),
}


class Plot(NamedTuple):
    """A rendered plot.

    Attributes:
        svg: Trusted markup, with placeholders ``LANEn`` and ``PHASEn`` for fault and phase names.
        lanes: The fault types, from top to bottom.
        phases: The phase names, from left to right.
        dense: Whether latency is drawn as a heat map.
        bands_left_out: The number of faults that were not drawn.
    """

    svg: str
    lanes: list[str]
    phases: list[str]
    dense: bool
    bands_left_out: int


def draw(
    operations: Sequence[Operation], bands: Sequence[Band], phases: Sequence[Phase]
) -> Plot | None:
    """Draw the plot, or return None if there is nothing to draw."""
    if not operations and not bands:
        return None
    import matplotlib as mpl
    from matplotlib.backends.backend_svg import FigureCanvasSVG
    from matplotlib.figure import Figure

    kinds = _select_lanes(bands)
    span = _time_span_s(operations, bands, phases)
    visible_bands = [_clamp_band(band, span) for band in bands if band.kind in kinds][
        :FAULT_INTERVALS_MAX
    ]
    with mpl.rc_context():
        mpl.rcdefaults()  # ignore the user's matplotlibrc
        mpl.rcParams.update(_STYLE)
        lanes_height = 0.3 + 0.24 * len(kinds) if kinds else 0.0
        heights = [2.6, 1.5] + ([lanes_height] if kinds else [])
        figure = Figure(figsize=(10.4, sum(heights) + 0.75))
        FigureCanvasSVG(figure)
        axes = figure.subplots(len(heights), 1, sharex=True, height_ratios=heights, squeeze=False)
        figure.subplots_adjust(
            left=0.125,
            right=0.985,
            top=1 - 0.3 / figure.get_figheight(),
            bottom=0.45 / figure.get_figheight(),
            hspace=0.1,
        )
        latency_axes, throughput_axes = axes[0][0], axes[1][0]
        use_heat_map = len(operations) > SCATTER_POINTS_MAX
        _draw_latency(latency_axes, operations, span, use_heat_map)
        _draw_throughput(throughput_axes, operations, span)
        for each in (latency_axes, throughput_axes):
            _shade_faults(each, visible_bands)
        names = _draw_phases(latency_axes, phases, span)
        if kinds:
            _draw_lanes(axes[2][0], kinds, visible_bands)
        figure.align_ylabels()
        bottom_axes = axes[-1][0]
        bottom_axes.set_xlim(0, span)
        bottom_axes.set_xlabel("seconds since the start of the run")
        svg = _render_svg(figure)
    return Plot(svg, kinds, names, use_heat_map, len(bands) - len(visible_bands))


_STYLE: Any = {  # Any: the valid keys differ between matplotlib versions
    "svg.fonttype": "none",
    "svg.hashsalt": "report",
    "font.family": "sans-serif",
    "font.size": 9.0,
    "text.color": FOREGROUND_COLOR,
    "text.parse_math": False,
    "axes.edgecolor": GRID_COLOR,
    "axes.labelcolor": FOREGROUND_COLOR,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.grid": True,
    "axes.axisbelow": True,
    "grid.color": GRID_COLOR,
    "grid.linewidth": 0.5,
    "xtick.color": GRID_COLOR,
    "ytick.color": GRID_COLOR,
    "xtick.labelcolor": FOREGROUND_COLOR,
    "ytick.labelcolor": FOREGROUND_COLOR,
    "hatch.linewidth": 0.6,
    "path.simplify": True,
}


def _select_lanes(bands: Sequence[Band]) -> list[str]:
    """Return the fault types that get a lane, in order of first occurrence."""
    first: dict[str, float] = {}
    for band in bands:
        first[band.kind] = min(band.start_s, first.get(band.kind, math.inf))
    return sorted(first, key=lambda kind: (first[kind], kind))[:FAULT_LANES_MAX]


def _time_span_s(
    operations: Sequence[Operation], bands: Sequence[Band], phases: Sequence[Phase]
) -> float:
    ends = [max(each.start, each.stop or 0) / NS_PER_SECOND for each in operations]
    ends += [band.stop_s for band in bands if math.isfinite(band.stop_s)]
    ends += [phase.stop_s for phase in phases if math.isfinite(phase.stop_s)]
    return max(ends, default=0.0) * 1.005 or 1.0


def _clamp_band(band: Band, span: float) -> Band:
    """Clamp a fault to the plot's time range. A fault that never ended reaches the edge."""
    start, stop = (min(max(0.0, each), span) for each in (band.start_s, band.stop_s))
    return replace(band, start_s=start, stop_s=max(start, stop))


# --- latency -------------------------------------------------------------------------------------


def _draw_latency(
    axes: Axes, operations: Sequence[Operation], span: float, use_heat_map: bool
) -> None:
    """Plot each operation's latency against its start time, on a logarithmic scale."""
    points: dict[Outcome, list[tuple[float, float]]] = {"ok": [], "fail": [], "info": []}
    responses: list[tuple[float, float]] = []
    for each in operations:
        if each.latency is not None:
            log_latency = math.log10(max(each.latency, 1_000) / NS_PER_SECOND)
            point = (each.start / NS_PER_SECOND, log_latency)
            # A failed compare-and-set is a normal response; its markers would hide the heat map.
            if use_heat_map and (
                each.outcome == "ok" or (each.outcome == "fail" and not each.error)
            ):
                responses.append(point)
            else:
                points[each.outcome].append(point)
    all_ys = [y for series in (responses, *points.values()) for _, y in series]
    low, high = math.floor(min(all_ys, default=-3.0)), math.ceil(max(all_ys, default=0.0) + 1e-9)
    high = max(high, low + 1)
    if use_heat_map:
        _draw_density(axes, responses, (span, low, high))
        _draw_quantiles(axes, responses, span)
    for outcome, (marker, color) in MARKER_BY_OUTCOME.items():
        chosen = points[outcome]
        if use_heat_map:
            chosen = chosen[:: max(1, math.ceil(len(chosen) / HEAT_MAP_MARKERS_MAX))]
        if chosen:
            hollow_style: Any = {} if marker == "x" else {"markerfacecolor": "none"}
            axes.plot(
                [x for x, _ in chosen],
                [y for _, y in chosen],
                linestyle="none",
                marker=marker,
                color=color,
                markersize=3.4,
                markeredgewidth=0.8,
                label=outcome,
                **hollow_style,
            )
    axes.set_ylim(low, high)
    axes.set_yticks(
        range(low, high + 1), [_format_latency_tick(each) for each in range(low, high + 1)]
    )
    axes.set_ylabel("latency")
    if all_ys:
        axes.legend(
            loc="lower right",
            bbox_to_anchor=(1, 1),
            ncols=6,
            frameon=False,
            borderaxespad=0,
            handletextpad=0.4,
            columnspacing=1.4,
        )


def _format_latency_tick(power: int) -> str:
    for exponent, unit in ((0, "s"), (-3, "ms"), (-6, "µs")):
        if power >= exponent:
            return f"{10 ** (power - exponent):,} {unit}"
    return f"{10 ** (power + 9):,} ns"


def _draw_density(
    axes: Axes, points: Sequence[tuple[float, float]], bounds: tuple[float, int, int]
) -> None:
    """Draw the operations as a heat map of fixed resolution."""
    span, low, high = bounds
    cells = [[0] * HEAT_MAP_COLUMNS for _ in range(HEAT_MAP_ROWS)]
    for x, y in points:
        column = min(HEAT_MAP_COLUMNS - 1, int(x / span * HEAT_MAP_COLUMNS))
        row = min(HEAT_MAP_ROWS - 1, int((y - low) / (high - low) * HEAT_MAP_ROWS))
        cells[row][column] += 1
    peak = math.log1p(max((count for row in cells for count in row), default=0)) or 1.0
    pixels = [
        [
            (*HEAT_MAP_COLOR, 0.15 + 0.85 * math.log1p(count) / peak if count else 0.0)
            for count in row
        ]
        for row in cells
    ]
    axes.imshow(
        pixels,
        extent=(0, span, low, high),
        origin="lower",
        aspect="auto",
        interpolation="nearest",
        zorder=1,
    )


def _draw_quantiles(axes: Axes, points: Sequence[tuple[float, float]], span: float) -> None:
    buckets: list[list[float]] = [[] for _ in range(TIME_BUCKETS)]
    for x, y in points:
        buckets[min(TIME_BUCKETS - 1, int(x / span * TIME_BUCKETS))].append(y)
    for column in buckets:
        column.sort()
    for fraction, line_style, width in ((0.5, "-", 1.5), (0.95, "--", 1.2), (0.99, ":", 1.4)):
        xs = [(index + 0.5) * span / TIME_BUCKETS for index in range(TIME_BUCKETS)]
        ys = [quantile(column, fraction) if column else math.nan for column in buckets]
        axes.plot(
            xs, ys, line_style, color=FOREGROUND_COLOR, linewidth=width, label=f"{fraction:.0%}"
        )


# --- throughput ----------------------------------------------------------------------------------


def _draw_throughput(axes: Axes, operations: Sequence[Operation], span: float) -> None:
    """Plot completions per second by outcome. Operations that never ended count at their start."""
    columns = min(TIME_BUCKETS, max(1, len(operations) // BUCKET_OPERATIONS_MIN))
    width = span / columns
    buckets: dict[Outcome, list[int]] = {outcome: [0] * columns for outcome in MARKER_BY_OUTCOME}
    for each in operations:
        when = each.start if each.stop is None else each.stop
        buckets[each.outcome][min(columns - 1, max(0, int(when / NS_PER_SECOND / width)))] += 1
    bucket_edges = [index * width for index in range(columns + 1)]
    lines: dict[Outcome, str] = {"ok": "-", "fail": "--", "info": "-."}
    for outcome, (_, color) in MARKER_BY_OUTCOME.items():
        if any(buckets[outcome]):
            rates = [count / width for count in buckets[outcome]]
            axes.stairs(
                rates,
                bucket_edges,
                color=color,
                linestyle=lines[outcome],
                linewidth=1.2,
                label=outcome,
                baseline=None,
            )
            if outcome == "ok":
                axes.stairs(rates, bucket_edges, color=color, alpha=0.15, fill=True)
    axes.set_ylim(bottom=0)
    axes.set_ylabel("per second")


# --- faults --------------------------------------------------------------------------------------


def _draw_phases(axes: Axes, phases: Sequence[Phase], span: float) -> list[str]:
    """Mark the start of each phase, staggering the labels in rows so that they do not overlap."""
    top = axes.get_ylim()[1]
    ends = [0.0] * PHASE_LABEL_ROWS
    for index, phase in enumerate(phases):
        axes.axvline(phase.start_s, color=FOREGROUND_COLOR, linewidth=0.7, linestyle=(0, (2, 2)))
        left = phase.start_s / span * AXES_WIDTH_PT
        width = PHASE_CHAR_WIDTH_PT * min(len(phase.name), NAME_CHARS_MAX) + 8
        is_right_aligned = left + width > AXES_WIDTH_PT
        if is_right_aligned:
            left -= width
        free_rows = [row for row, end in enumerate(ends) if end <= left]
        row = free_rows[0] if free_rows else index % PHASE_LABEL_ROWS
        ends[row] = left + width
        axes.annotate(
            f"PHASE{index}",
            (phase.start_s, top),
            xytext=(-3 if is_right_aligned else 3, -3 - 10 * row),
            textcoords="offset points",
            ha="right" if is_right_aligned else "left",
            va="top",
            fontsize=8,
        )
    return [phase.name for phase in phases]


def _band_extent(band: Band) -> tuple[float, float]:
    return band.start_s, band.stop_s - band.start_s


def _shade_faults(axes: Axes, bands: Sequence[Band]) -> None:
    """Shade the background during faults."""
    if bands:
        axes.broken_barh(
            [_band_extent(band) for band in bands],
            (0, 1),
            transform=axes.get_xaxis_transform(),
            facecolor=FAULT_COLOR,
            alpha=0.09,
            linewidth=0,
            zorder=0,
        )


def _draw_lanes(axes: Axes, kinds: Sequence[str], bands: Sequence[Band]) -> None:
    """Draw each fault as a bar: filled if it had an effect, hollow and dashed otherwise."""
    filled_style: Any = {"facecolor": FAULT_COLOR, "edgecolor": FAULT_COLOR, "linewidth": 0.8}
    hollow_style: Any = {**filled_style, "facecolor": "none", "linestyle": "--"}
    for row, kind in enumerate(kinds):
        lane = [band for band in bands if band.kind == kind]
        for had_effect, style in ((True, filled_style), (False, hollow_style)):
            ranges = [_band_extent(band) for band in lane if bool(band.effects) == had_effect]
            if ranges:
                axes.broken_barh(ranges, (row - 0.31, 0.62), **style)
        # A tick keeps very short faults visible.
        starts = [band.start_s for band in lane]
        axes.plot(
            starts, [row] * len(lane), linestyle="none", marker="|", color=FAULT_COLOR, markersize=7
        )
    axes.set_yticks(range(len(kinds)), [f"LANE{index}" for index in range(len(kinds))])
    axes.set_ylim(len(kinds) - 0.4, -0.6)
    axes.tick_params(axis="y", length=0)
    axes.grid(visible=False, axis="y")


# --- SVG output ----------------------------------------------------------------------------------

_PROLOG_PATTERN = re.compile(r"^.*?(?=<svg)", re.DOTALL)
_METADATA_PATTERN = re.compile(r"<metadata>.*?</metadata>", re.DOTALL)
_STYLESHEET_PATTERN = re.compile(r"<style\b.*?</style>", re.DOTALL)
_XMLNS_PATTERN = re.compile(r'\sxmlns(?::xlink)?="[^"]*"')
_SVG_TAG_PATTERN = re.compile(r'<svg\b[^>]*?viewBox="([^"]*)"[^>]*>')
_GROUP_ID_PATTERN = re.compile(r'<g id="[^"]*"')
_FONT_PATTERN = re.compile(
    r"font(?:-size)?: (\d+(?:\.\d+)?)px(?: [^;\"]*)?(?:; font-family: [^;\"]*)?"
)
_COLOR_PATTERN = re.compile("|".join(CSS_VARIABLES))


def _render_svg(figure: Figure) -> str:
    """Return the figure as inline SVG, without URLs, a style sheet or a date."""
    out = io.StringIO()
    figure.savefig(
        out,
        format="svg",
        transparent=True,
        dpi=100,
        metadata={"Date": None, "Creator": None, "Format": None, "Type": None},
    )
    svg = _PROLOG_PATTERN.sub("", out.getvalue(), count=1)
    for pattern in (_METADATA_PATTERN, _STYLESHEET_PATTERN):
        svg = pattern.sub("", svg)
    svg = _SVG_TAG_PATTERN.sub(
        r'<svg class="plot" viewBox="\1" role="img" aria-labelledby="plot-caption">', svg, count=1
    )
    svg = _XMLNS_PATTERN.sub("", svg).replace("xlink:href", "href")
    svg = _GROUP_ID_PATTERN.sub("<g", svg)
    svg = _FONT_PATTERN.sub(r"font-size: \1px", svg)
    return _COLOR_PATTERN.sub(lambda found: CSS_VARIABLES[found.group()], svg)
