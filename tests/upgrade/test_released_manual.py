"""Every command and program in the manual of the previous release runs on this tree."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.clean_install import CLEAN_INSTALL_PAGES, require_wheels
from tests.docs.consoles import OutputMismatch
from tests.docs.pages import blocks_of, commands_of
from tests.docs.running import run_blocks, run_page
from tests.docs.terminals import terminal
from tests.golden.release import LATEST
from tests.upgrade.upgrade_steps import CHANGED_OUTPUT, edited

pytestmark = pytest.mark.slow

PAGES = LATEST.files(r"README\.md|docs/.*\.md")
TUTORIAL = [
    "docs/start/tutorial.md",
    *(
        f"docs/start/tutorial/{name}.md"
        for name in ("test", "http", "tasks", "replicate", "upgrade", "restore", "faults")
    ),
]
"""The pages of the release's tutorial, which run in this order in one session."""


def programs_in(text: str) -> list[object]:
    """Return what a reader types, without the output that the page shows."""
    return [
        [command.text for command in commands_of(block)]
        if block.language == "console"
        else block.text
        for block in blocks_of(text)
        if "not run" not in block.comments
    ]


@pytest.mark.parametrize(
    "name", [name for name in PAGES if name not in (*CLEAN_INSTALL_PAGES, *TUTORIAL)]
)
def test_released_page_runs(name: str, released_tree: Path, tmp_path: Path) -> None:
    run_page((released_tree / name).read_text("utf-8"), tmp_path, tree=released_tree)


@pytest.mark.long
@pytest.mark.parametrize("first", CLEAN_INSTALL_PAGES)
def test_released_page_installs_this_tree_and_runs(
    first: str, released_tree: Path, tmp_path: Path
) -> None:
    require_wheels()
    with terminal(tmp_path, "bash", from_nothing=True, tree=released_tree) as session:
        for name in TUTORIAL if first in TUTORIAL else [first]:
            try:
                run_blocks((released_tree / name).read_text("utf-8"), session, released_tree)
            except OutputMismatch as error:
                error.add_note(f"in {name}")
                raise


@pytest.mark.gate
def test_every_released_page_is_run() -> None:
    source = LATEST.source
    found = {"README.md", *(str(page.relative_to(source)) for page in source.glob("docs/**/*.md"))}
    assert set(PAGES) == found
    assert {*CLEAN_INSTALL_PAGES, *TUTORIAL} <= found


@pytest.mark.gate
def test_edits_of_output_change_no_command_or_program() -> None:
    for name, edits in CHANGED_OUTPUT.items():
        page = (LATEST.source / name).read_text("utf-8")
        assert programs_in(edited(page, edits)) == programs_in(page), name
