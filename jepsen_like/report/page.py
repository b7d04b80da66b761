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
from jepsen_like.report.counterexample import look
from jepsen_like.report.diagram import lay_out
from jepsen_like.report.facts import Facts
from jepsen_like.report.operations import Paired, pair

if TYPE_CHECKING:
    from jinja2 import Environment
    from markupsafe import Markup

TEMPLATES = Path(__file__).parent / "templates"

WINDOWS_MAX = 5
"""The maximum number of impossible operations that get a timeline."""
KEYS_MAX = 100
"""The maximum number of keys in the static table, which is shown without JavaScript."""

SIGNS = {"yes": "✓", "no": "✗", "unknown": "?"}
WORDS = {"yes": "Passed", "no": "Violation", "unknown": "Unknown"}


def render_page(facts: Facts) -> str:
    """Return the page as one HTML document."""
    paired = pair(facts.history)
    index = keys.index(paired.operations, facts.impossible)
    script = _own("page.js")
    context: dict[str, Any] = {
        "verdict": facts.verdict,
        "verdict_sign": SIGNS[facts.verdict],
        "verdict_word": WORDS[facts.verdict],
        "title": escaping.visible(facts.title),
        "sentence": escaping.visible(facts.sentence, escaping.TEXT_CHARS),
        "warnings": [escaping.visible(text, escaping.TEXT_CHARS) for text in facts.warnings],
        "replay": escaping.visible(facts.replay, escaping.TEXT_CHARS),
        "figures": views.figures(facts.counts, paired.operations),
        "policy": _policy(script),
        "style": _safe(_own("page.css")),
        "script": _safe(script),
        "plot": _plot(facts, paired),
        **_story(facts),
        **_findings(facts, index, paired.timed),
        **_faults(facts),
        **_operations(facts, paired, index),
    }
    context["parts"] = [(anchor, name) for anchor, name, part in PARTS if context.get(part)]
    return _environment().get_template("page.html").render(context)


PARTS = (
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


def _story(facts: Facts) -> dict[str, Any]:
    diagram = lay_out(facts.arrows, facts.story)
    steps, left_out = views.steps(facts.story)
    return {
        "story": steps,
        "story_left_out": left_out,
        "diagram": None if diagram is None else views.diagram(diagram),
    }


def _findings(facts: Facts, index: Sequence[keys.Key], timed: bool) -> dict[str, Any]:
    """Return the template variables for the operations that cannot be linearized.

    The keys of those operations come first in ``index``.
    """
    wrong = [key for key in index if key.impossible is not None]
    windows = [
        look(key, facts.explained.get(key.name, ()), facts.bands) for key in wrong[:WINDOWS_MAX]
    ]
    return {
        "windows": [views.window(each, timed) for each in windows if each is not None],
        "windows_left_out": len(wrong) - len(windows),
        "several_keys": len(index) > 1 or any(key.name is not None for key in index),
    }


def _faults(facts: Facts) -> dict[str, Any]:
    return {
        "effects": views.tallies(facts.effects),
        "marks": views.tallies(facts.marks),
        "bands": views.bands(facts.bands),
        "bands_count": len(facts.bands),
        "slots": None if facts.slots is None else views.slots(facts.slots),
    }


def _operations(facts: Facts, paired: Paired, index: Sequence[keys.Key]) -> dict[str, Any]:
    errors = keys.errors(paired.operations, views.ERRORS_MAX)
    return {
        "kinds": [views.kind(each, paired.timed) for each in keys.kinds(paired.operations)],
        "errors": [views.error(*each) for each in errors[: views.ERRORS_MAX]],
        "errors_left_out": max(0, len(errors) - views.ERRORS_MAX),
        "stray": paired.stray,
        "keys": [views.key(each, facts.verdict, paired.timed) for each in index[:KEYS_MAX]],
        "keys_count": len(index),
        "data": _safe(page_data.pack(index, paired.timed)) if index else None,
    }


_PLACE = re.compile(r"(LANE|PHASE)(\d+)")


def _plot(facts: Facts, paired: Paired) -> plots.Plot | None:
    """Draw the plot, and substitute the escaped names of faults and phases into it."""
    from markupsafe import escape

    operations = paired.operations if paired.timed else []
    plot = plots.draw(operations, facts.bands, facts.phases)
    if plot is None:
        return None
    names = {"LANE": plot.lanes, "PHASE": plot.phases}

    def fill(found: re.Match[str]) -> str:
        return str(escape(escaping.visible(names[found[1]][int(found[2])], plots.NAME_CHARS)))

    return plot._replace(svg=_safe(_PLACE.sub(fill, plot.svg)))


# --- trusted content -----------------------------------------------------------------------------


@cache
def _own(name: str) -> str:
    return (TEMPLATES / name).read_text(encoding="utf-8")


def _safe(text: str) -> Markup:
    """Mark this package's markup, or escaped JSON, as safe from autoescaping."""
    from markupsafe import Markup

    return Markup(text)  # noqa: S704 - see the module docstring


def _policy(script: str) -> str:
    """Return the Content Security Policy: one script, inline styles and data: images only."""
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    return (
        f"default-src 'none'; script-src 'sha256-{digest}'; style-src 'unsafe-inline';"
        " img-src data:; base-uri 'none'; form-action 'none'"
    )


@cache
def _environment() -> Environment:
    from jinja2 import Environment, FileSystemLoader, StrictUndefined

    return Environment(
        loader=FileSystemLoader(TEMPLATES),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
