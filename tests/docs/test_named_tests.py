"""Every test that the manual names exists, and every section of the guarantees has a test.

A page names a test in backticks, as ``tests/area/file.py::test_name`` or by the name alone. Each
section of ``docs/start/guarantees.md``, except those under "What we do not do", needs a section
with the same title in ``tests/guarantees.md`` that names a test.
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

import pytest

from tests.docs.pages import GUARANTEE_TESTS, ROOT, pages

GUARANTEES = ROOT / "docs/start/guarantees.md"
_DEFINED = re.compile(r"^ *(?:async )?def (test_\w+)", re.MULTILINE)
_NAMED = re.compile(r"`(?:(?P<file>[\w./-]+\.py)::)?(?P<test>test_\w+)(?:\[[^`]*\])?`")


@cache
def existing_tests() -> dict[str, set[str]]:
    """Return the names of all test functions, by file; shipped conformance suites too."""
    files = [*(ROOT / "tests").rglob("*.py"), *(ROOT / "paxos" / "testing").rglob("*.py")]
    return {str(path.relative_to(ROOT)): _tests_of(path) for path in files}


def _tests_of(path: Path) -> set[str]:
    return set(_DEFINED.findall(path.read_text(encoding="utf-8")))


def missing_tests(text: str, existing: dict[str, set[str]]) -> list[str]:
    """Return every test that ``text`` names but that does not exist."""
    everywhere = set().union(*existing.values())
    return [
        named[0]
        for named in _NAMED.finditer(text)
        if named["test"]
        not in (existing.get(named["file"], set()) if named["file"] else everywhere)
    ]


def _sections(text: str) -> list[tuple[str, str]]:
    parts = re.split(r"^(#+ .*)$", text, flags=re.MULTILINE)[1:]
    return list(zip(parts[::2], parts[1::2], strict=True))


def sections_without_tests(guarantees: str, test_list: str) -> list[str]:
    """Return the headings in ``guarantees`` for which ``test_list`` names no test."""
    tested = {title.lstrip("#") for title, body in _sections(test_list) if _NAMED.search(body)}
    unheld = []
    promised_not_at = 7
    for heading, body in _sections(guarantees):
        level = len(heading) - len(heading.lstrip("#"))
        if level <= promised_not_at:
            promised_not_at = level if "what we do not do" in heading.lower() else 7
        silent = level == 1 or promised_not_at < 7 or not body.strip()
        if not silent and heading.lstrip("#") not in tested:
            unheld.append(heading)
    return unheld


@pytest.mark.parametrize(
    "page", [*pages(), GUARANTEE_TESTS], ids=lambda page: str(page.relative_to(ROOT))
)
def test_every_test_cited_in_the_manual_exists(page: Path) -> None:
    assert missing_tests(page.read_text(encoding="utf-8"), existing_tests()) == []


def test_every_guarantee_cites_a_test() -> None:
    text = GUARANTEES.read_text(encoding="utf-8")
    assert "## Durability" in sections_without_tests(text, "")
    assert sections_without_tests(text, GUARANTEE_TESTS.read_text(encoding="utf-8")) == []


def test_citation_of_a_missing_test_is_detected() -> None:
    existing = {"tests/a/test_a.py": {"test_one_two_three"}}
    assert missing_tests("`test_one_two_three`", existing) == []
    assert missing_tests("`tests/a/test_a.py::test_one_two_three[tcp]`", existing) == []
    assert missing_tests("`test_gone`, `tests/b.py::test_one_two_three`", existing) == [
        "`test_gone`",
        "`tests/b.py::test_one_two_three`",
    ]


def test_guarantee_without_a_test_is_detected() -> None:
    text = "# All\nintro\n## Held\nwords\n## Loose\nwords\n## What we do not do\n### Speed\nwords\n"
    tests = "### Held\n`test_a_b_c`\n### Loose\nwords\n"
    assert sections_without_tests(text, tests) == ["## Loose"]
    assert sections_without_tests(text + "## Later\nwords\n", tests) == ["## Loose", "## Later"]
