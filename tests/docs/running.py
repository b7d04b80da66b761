"""The runner of a page's blocks, for this manual and for that of the previous release."""

from __future__ import annotations

import json
import tomllib
from pathlib import Path

from tests.docs.clean_install import with_forced_reinstalls
from tests.docs.consoles import Console, OutputMismatch, console
from tests.docs.edits import after_edit, edited_file
from tests.docs.pages import ROOT, Block, PageInvalid, blocks_of, commands_of
from tests.docs.terminals import Terminal

SHOWN_ONLY = frozenset({"text", "diff"})
"""Languages of diagrams and listings, which are not run."""


def run_page(text: str, directory: Path, *, from_nothing: bool = False, tree: Path = ROOT) -> None:
    """Run one page's blocks in order. ``consoles.workspace`` describes the options.

    Raises:
        OutputMismatch: A block's result differs from the page.
        PageInvalid: The page breaks the convention.
    """
    with console(directory, from_nothing=from_nothing, tree=tree) as session:
        run_blocks(text, session, tree)


def run_blocks(text: str, session: Console | Terminal, tree: Path = ROOT) -> None:
    for block in blocks_of(text):
        if "not run" not in block.comments:
            _run_block(block, session, tree)


def _run_block(block: Block, session: Console | Terminal, tree: Path) -> None:
    source = block.comments.get("file")
    if source and block.text not in (tree / source).read_text(encoding="utf-8"):
        raise OutputMismatch(f"line {block.line}: {source} says otherwise")
    if name := edited_file(block):
        path = session.working_directory() / name
        before = session.ports.to_shown(path.read_text(encoding="utf-8")) if path.exists() else ""
        path.write_text(session.ports.to_free(after_edit(block, before)), encoding="utf-8")
    elif source:
        return  # another test runs that file
    elif block.language == "console":
        session.run(with_forced_reinstalls(commands_of(block)))
    elif block.language == "python":
        session.run_program(block.text, block.line)
    elif block.language == "toml":
        tomllib.loads(block.text)
    elif block.language == "json":
        for line in block.text.splitlines():
            json.loads(line)
    elif block.language not in SHOWN_ONLY:
        raise PageInvalid(
            f"line {block.line}: a {block.language} block is not run by anything; make it console,"
            f" python, toml, json, or one of {sorted(SHOWN_ONLY)}"
        )
