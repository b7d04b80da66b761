"""Every link between pages points to an existing file and heading."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.docs.pages import FENCED, ROOT, markdown_files

LINK = re.compile(r"\]\((?!https?:)(?P<path>[^)#\s]*)(?:#(?P<heading>[^)\s]+))?\)")


def headings(text: str) -> set[str]:
    """Return the anchors of a page's headings, as GitHub makes them."""
    titles = re.findall(r"^#+ (.*)$", FENCED.sub("", text), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def dead_links(text: str, page: Path) -> list[str]:
    """Return the broken links of a page."""
    dead = []
    for link in LINK.finditer(FENCED.sub("", text)):
        target = page.parent / link["path"] if link["path"] else page
        if not target.exists() or (
            link["heading"] and link["heading"] not in headings(target.read_text("utf-8"))
        ):
            dead.append(link[0][1:])
    return dead


@pytest.mark.parametrize("page", markdown_files(), ids=lambda page: str(page.relative_to(ROOT)))
def test_page_has_no_broken_links(page: Path) -> None:
    assert dead_links(page.read_text(encoding="utf-8"), page) == []


def test_broken_links_are_detected(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    text = "# One `a.b` page\n[x](#one-ab-page) [y](#two) [z](gone.md) [w](https://example.org)\n"
    page.write_text(text, encoding="utf-8")
    assert dead_links(text, page) == ["(#two)", "(gone.md)"]
