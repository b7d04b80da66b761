"""The table of contents lists every page."""

import re

from tests.docs.pages import ROOT

DOCS = ROOT / "docs"


def test_table_of_contents_describes_every_page() -> None:
    index = DOCS / "index.md"
    listed = re.findall(r"^\| \[.+\]\((\w.+)\) \| .+ \|$", index.read_text("utf-8"), re.MULTILINE)
    assert {DOCS / name for name in listed} == set(DOCS.rglob("*.md")) - {index}
