"""The README's rounded line counts agree with the source."""

import re
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.docs.pages import ROOT

README = (ROOT / "README.md").read_text(encoding="utf-8")
PROSE, _, TABLE = README.split("## Where the code is")[1].split("\n## ")[0].partition("\n|")
TOLERANCE = 0.05


def assert_size(claim: str, files: Iterable[Path]) -> None:
    lines = sum(path.read_bytes().count(b"\n") for path in files)
    assert int(claim.replace(",", "")) == pytest.approx(lines, rel=TOLERANCE), "update README.md"


def test_files_to_read_first_have_the_stated_size() -> None:
    names = re.findall(r"`(\w+\.py)`", PROSE)
    (claim,) = re.findall(r"seven\sfiles\shave\sabout\s([\d,]+)\slines", PROSE)
    assert len(names) == 7
    assert_size(claim, (ROOT / "paxos/core/consensus" / name for name in names))


def test_each_row_of_the_map_counts_the_files_that_no_earlier_row_has() -> None:
    rows = re.findall(r"^\|(.+?)\|.+\| ([\d,]+) \|$", TABLE, re.MULTILINE)
    assert len(rows) == TABLE.count("\n|") - 1
    counted: set[Path] = set()
    for cell, claim in rows:
        folders = re.findall(r"`(.+?)`", cell)
        files = {path for folder in folders for path in (ROOT / folder).rglob("*.py")}
        assert_size(claim, files - counted)
        counted |= files
