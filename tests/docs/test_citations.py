"""Every page and heading that an error message, a help text or a comment cites exists.

A citation is a path from the root of the repository, such as ``docs/operate/backup.md#restore``.
"""

import re

import pytest

from docs.public_names import PACKAGES
from tests.docs.pages import ROOT
from tests.docs.test_page_links import headings

CITATION = re.compile(r"(?<![\w/.-])((?:docs/[\w/-]+|CHANGELOG|CONTRIBUTING)\.md)(?:#([\w-]+))?")
STRING_BREAK = re.compile(r'"\n\s*f?"')  # between the parts of a literal that spans lines
SOURCES = (
    *(f"{folder}/**/*.py" for folder in (*PACKAGES, "examples", "benchmarks", "spec")),
    "examples/**/deploy/*.*",
    "spec/*.ivy",
    ".ci/*",
    "pyproject.toml",
)


def broken_citations(source):
    broken = []
    for citation in CITATION.finditer(STRING_BREAK.sub("", source)):
        page, heading = ROOT / citation[1], citation[2]
        if not page.exists() or (heading and heading not in headings(page.read_text("utf-8"))):
            broken.append(citation[0])
    return broken


@pytest.mark.parametrize("pattern", SOURCES)
def test_source_cites_only_existing_pages_and_headings(pattern):
    sources = {path: path.read_text("utf-8") for path in ROOT.glob(pattern) if path.is_file()}
    assert sources
    assert [(path, each) for path in sources for each in broken_citations(sources[path])] == []


def test_missing_page_and_missing_heading_are_detected():
    source = 'fail("docs/gone.md, docs/index.md#start. See docs/"\n  f"index.md#gone")'
    assert broken_citations(source) == ["docs/gone.md", "docs/index.md#gone"]
