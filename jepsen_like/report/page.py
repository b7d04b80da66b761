"""Assembly of the HTML page from the report data and the templates.

To prevent HTML injection, all data from a run goes through autoescaping templates. The only raw
markup is this package's style sheet, script and plot, and JSON that is escaped so that it cannot
close its element. As a second defense, the Content Security Policy allows only the package's
script, identified by its hash, and blocks all external resources.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from jepsen_like.report import escape as escaping
from jepsen_like.report import keys, page_data, plots, views
from jepsen_like.report.clock import start_at_zero
from jepsen_like.report.counterexample import layout_timeline
from jepsen_like.report.diagram import layout_diagram
from jepsen_like.report.facts import ReportData
from jepsen_like.report.operations import PairedHistory, pair_entries

if TYPE_CHECKING:
    from jinja2 import Environment
    from markupsafe import Markup

TEMPLATE_DIR = Path(__file__).parent / "templates"

TIMELINES_MAX = 5
"""The maximum number of impossible operations that get a timeline."""
KEYS_MAX = 100
"""The maximum number of keys in the static table, which is shown without JavaScript."""

VERDICT_SYMBOLS = {"yes": "✓", "no": "✗", "unknown": "?"}
VERDICT_LABELS = {"yes": "Passed", "no": "Violation", "unknown": "Unknown"}


def render_page(data: ReportData) -> str:
    """Return the page as one HTML document."""
    data = start_at_zero(data)
    history = pair_entries(data.history)
    valid_keys = (each.key for each in data.history) if data.verdict == "yes" else data.valid_keys
    index = keys.group_by_key(history.operations, data.impossible, set(valid_keys))
    script = _read_asset("page.js")
    context: dict[str, Any] = {
        "verdict": data.verdict,
        "verdict_sign": VERDICT_SYMBOLS[data.verdict],
        "verdict_word": VERDICT_LABELS[data.verdict],
        "title": escaping.escape_text(data.title),
        "sentence": escaping.escape_text(data.sentence, escaping.TEXT_CHARS_MAX),
        "warnings": [escaping.escape_text(text, escaping.TEXT_CHARS_MAX) for text in data.warnings],
        "replay": escaping.escape_text(data.replay, escaping.TEXT_CHARS_MAX),
        "figures": views.header_stats(data.counts, history.operations),
        "policy": _build_csp(script),
        "style": _mark_safe(_read_asset("page.css")),
        "script": _mark_safe(script),
        "plot": _render_plot(data, history),
        **_steps_context(data),
        **_violations_context(data, index, history.has_timestamps),
        **_faults_context(data),
        **_operations_context(data, history, index),
    }
    context["parts"] = [(anchor, name) for anchor, name, part in SECTIONS if context.get(part)]
    return _jinja_environment().get_template("page.html").render(context)


SECTIONS = (
    ("impossible", "Impossible operation", "windows"),
    ("story", "Steps", "story"),
    ("messages", "Messages", "diagram"),
    ("time", "Latency and throughput", "plot"),
    ("faults", "Faults and coverage", "effects"),
    ("slots", "Slots", "slots"),
    ("operations", "Operations", "kinds"),
    ("keys", "Keys", "keys"),
)
"""The page's sections, as (anchor, title, name of a template variable).

A section is shown only if its variable is non-empty.
"""


def _steps_context(data: ReportData) -> dict[str, Any]:
    diagram = layout_diagram(data.arrows, data.story)
    steps, omitted = views.step_rows(data.story)
    return {
        "story": steps,
        "story_left_out": omitted,
        "diagram": None if diagram is None else views.diagram_view(diagram),
    }


def _violations_context(
    data: ReportData, index: Sequence[keys.KeyStats], has_timestamps: bool
) -> dict[str, Any]:
    """Return the template variables for the operations that cannot be linearized.

    The keys of those operations come first in ``index``.
    """
    failed = [key for key in index if key.violation is not None]
    timelines = [
        layout_timeline(key, data.explained.get(key.name, ()), data.bands)
        for key in failed[:TIMELINES_MAX]
    ]
    return {
        "windows": [
            views.timeline_view(each, has_timestamps) for each in timelines if each is not None
        ],
        "windows_left_out": len(failed) - len(timelines),
        "unchecked_keys": sum(key.violation is None and not key.is_valid for key in index),
        "several_keys": len(index) > 1 or any(key.name is not None for key in index),
    }


def _faults_context(data: ReportData) -> dict[str, Any]:
    return {
        "effects": views.counter_rows(data.effects),
        "marks": views.counter_rows(data.marks),
        "bands": views.fault_rows(data.bands),
        "bands_count": len(data.bands),
        "slots": None if data.slots is None else views.slot_table(data.slots),
    }


def _operations_context(
    data: ReportData, history: PairedHistory, index: Sequence[keys.KeyStats]
) -> dict[str, Any]:
    errors = keys.count_errors(history.operations, views.ERROR_ROWS_MAX)
    return {
        "kinds": [
            views.operation_row(each, history.has_timestamps)
            for each in keys.stats_by_operation(history.operations)
        ],
        "errors": [views.error_row(*each) for each in errors[: views.ERROR_ROWS_MAX]],
        "errors_left_out": max(0, len(errors) - views.ERROR_ROWS_MAX),
        "stray": history.unmatched_count,
        "keys": [views.key_row(each, history.has_timestamps) for each in index[:KEYS_MAX]],
        "keys_count": len(index),
        "data": _mark_safe(page_data.pack(index, history.has_timestamps)) if index else None,
    }


_PLACEHOLDER_PATTERN = re.compile(r"(LANE|PHASE)(\d+)")


def _render_plot(data: ReportData, history: PairedHistory) -> plots.Plot | None:
    """Draw the plot, and substitute the escaped names of faults and phases into it."""
    from markupsafe import escape

    operations = history.operations if history.has_timestamps else []
    plot = plots.draw(operations, data.bands, data.phases)
    if plot is None:
        return None
    names = {"LANE": plot.lanes, "PHASE": plot.phases}

    def fill_placeholder(found: re.Match[str]) -> str:
        return str(
            escape(escaping.escape_text(names[found[1]][int(found[2])], plots.NAME_CHARS_MAX))
        )

    return plot._replace(svg=_mark_safe(_PLACEHOLDER_PATTERN.sub(fill_placeholder, plot.svg)))


# --- trusted content -----------------------------------------------------------------------------


@cache
def _read_asset(name: str) -> str:
    return (TEMPLATE_DIR / name).read_text(encoding="utf-8")


def _mark_safe(text: str) -> Markup:
    """Mark this package's markup, or escaped JSON, as safe from autoescaping."""
    from markupsafe import Markup

    return Markup(text)  # noqa: S704 - see the module docstring


def _build_csp(script: str) -> str:
    """Return the Content Security Policy: one script, inline styles and data: images only."""
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    return (
        f"default-src 'none'; script-src 'sha256-{digest}'; style-src 'unsafe-inline';"
        " img-src data:; base-uri 'none'; form-action 'none'"
    )


@cache
def _jinja_environment() -> Environment:
    from jinja2 import Environment, FileSystemLoader, StrictUndefined

    return Environment(
        loader=FileSystemLoader(TEMPLATE_DIR),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
