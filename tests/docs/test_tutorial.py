"""The tutorial builds ``examples/shop``, in commands that can be pasted.

``test_pages.py`` runs its commands.
"""

import re
import subprocess
import sys
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest

import paxos
from examples.shop import shop
from paxos import typed
from tests.docs.clean_install import CLEAN_INSTALL_PAGES
from tests.docs.consoles import console
from tests.docs.edits import after_edit, edited_file
from tests.docs.pages import ROOT, Block, Command, blocks_of, commands_of

SHOP = ROOT / "examples" / "shop"
TUTORIAL = ROOT / "docs/start/tutorial.md"


def blocks_in(page: Path) -> list[Block]:
    return blocks_of(page.read_text(encoding="utf-8"))


def without_repair(source: str) -> str:
    """Return the example's ``shop.py`` without ``Repair``, which the tutorial does not build."""
    start = source.index("@dataclass(frozen=True)\nclass Repair(")
    source = source[:start] + source[source.index("def machine(") :]
    return source.replace("from typing import Literal\n", "").replace(" Repair,", "")


def test_edits_produce_the_example() -> None:
    files: dict[str, str] = {}
    for block in blocks_in(TUTORIAL):
        if name := edited_file(block):
            files[name] = after_edit(block, files.get(name, ""))
    assert files["shop.py"] == without_repair((SHOP / "shop.py").read_text(encoding="utf-8"))
    assert files["test_shop.py"] == (SHOP / "test_shop.py").read_text(encoding="utf-8")


@pytest.mark.slow
def test_suggested_bug_gives_the_report_that_the_tutorial_shows(tmp_path: Path) -> None:
    blocks = blocks_in(TUTORIAL)
    files = {block.comments["save"]: block.text for block in blocks if "save" in block.comments}
    bug, report = next(pair for pair in pairwise(blocks) if pair[1].language == "text")
    files["shop.py"] = after_edit(replace(bug, comments={"edit": "shop.py"}), files["shop.py"])
    shown = ("...", *report.text.splitlines(), "...")
    with console(tmp_path) as session:
        for name, text in files.items():
            (session.working_directory() / name).write_text(text, encoding="utf-8")
        command = "! pytest -q test_shop.py --paxos-budget 20 --paxos-seed 1"  # nearly any finds it
        session.run([Command(report.line, command, shown)])


@pytest.mark.slow
def test_shop_reports_an_applied_command_without_a_result_as_a_success() -> None:
    program = (
        "import app, asyncio; from paxos import typed\n"
        "for error in (typed.ResultPurged, typed.KeyReused):\n"
        "    print(asyncio.run(app.explain(None, error('', 1))).status_code)"
    )
    output = subprocess.check_output([sys.executable, "-B", "-c", program], cwd=SHOP, text=True)
    assert output.split() == ["208", "409"]


def test_repair_needs_an_administrator_and_rejects_a_stale_or_invalid_record() -> None:
    machine = shop.machine()

    def repair(*fields: object) -> dict[str, int]:
        command = typed.request_bytes(shop.Repair(*fields))
        assert paxos.RequiredPermission("administer") in machine.command_needs(command)
        machine.apply(command, paxos.Stamp(1, 0, 0))
        return dict(machine.state.stock)

    assert repair("stock", "lamp", None, 4) == {"lamp": 4}
    for fields in (("stock", "lamp", 5, 3), ("stock", "lamp", 4, -1), ("orders", "lamp", None, 3)):
        with pytest.raises(paxos.CommandFailed):
            repair(*fields)
    assert repair("stock", "lamp", 4, None) == {}


@pytest.mark.parametrize("page", [ROOT / name for name in CLEAN_INSTALL_PAGES])
def test_first_pages_have_no_job_number_sed_comment_or_hidden_command(page: Path) -> None:
    # An interactive zsh passes a comment to the command as arguments, which may go unnoticed.
    consoles = [block for block in blocks_in(page) if block.language == "console"]
    commands = [command.text for block in consoles for command in commands_of(block)]
    assert [text for text in commands if re.search(r"%\d|\bsed\b|(^|\s)#", text)] == []
    assert "<!-- setup:" not in page.read_text(encoding="utf-8")
