"""Every page can be found: from the table of contents, and from a message that cites it."""

import re

from docs.public_names import PACKAGES
from tests.docs.pages import CHAPTERS, ROOT

DOCS = ROOT / "docs"
CITATION = re.compile(rb"docs/[\w/-]+\.md")


def missing_pages(sources: list[bytes]) -> set[str]:
    cited = {name.decode() for source in sources for name in CITATION.findall(source)}
    assert cited
    return {name for name in cited if not (ROOT / name).exists()}


def test_table_of_contents_describes_every_page() -> None:
    index = DOCS / "index.md"
    listed = re.findall(r"^\| \[.+\]\((\w.+)\) \| .+ \|$", index.read_text("utf-8"), re.MULTILINE)
    assert {DOCS / name for name in listed} == set(DOCS.rglob("*.md")) - {index, *CHAPTERS[1:]}


def test_source_cites_only_existing_pages() -> None:
    folders = [ROOT / name for name in (*PACKAGES, "examples", "benchmarks")]
    files = [path for folder in folders for path in folder.rglob("*.py")]
    files += ROOT.glob("examples/**/deploy/*.*")
    assert missing_pages([path.read_bytes() for path in files]) == set()
