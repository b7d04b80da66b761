"""The tables of tuning keys in docs/reference/settings.md, generated from their declarations.

``python -m tests.docs.configuration_tables`` rewrites them.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from paxos.cluster.model import TUNING_TABLES

PAGE_PATH = Path(__file__).parents[2] / "docs/reference/settings.md"


def format_row(declaration) -> str:
    kind, default = declaration.metadata["kind"], declaration.default
    unit = kind if kind in ("bytes", "seconds") else ""
    if declaration.name.endswith("_per_s"):
        unit += " per second"
    cells = (f"`{declaration.name}`", f"`{json.dumps(default)}`", unit)
    return f"| {' | '.join(cells)} | {declaration.metadata['comment']} |\n"


def with_current_tables(page: str) -> str:
    for name, declarations in TUNING_TABLES.items():
        rows = re.search(rf"\n## `\[{name}\]`\n\n\| key .*\n\|-.*\n((?:\|.*\n)*)", page)
        assert rows, f"the page has no table for [{name}]"
        page = page[: rows.start(1)] + "".join(map(format_row, declarations)) + page[rows.end(1) :]
    return page


if __name__ == "__main__":
    PAGE_PATH.write_text(with_current_tables(PAGE_PATH.read_text("utf-8")), "utf-8")
