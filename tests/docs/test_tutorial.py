"""The tutorial builds ``examples/shop``, in commands that can be pasted.

``test_pages.py`` runs the chapters.
"""

import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

import paxos
from examples.shop import shop
from paxos import typed
from tests.docs.clean_install import CLEAN_INSTALL_PAGES
from tests.docs.consoles import console
from tests.docs.edits import after_edit, edited_file
from tests.docs.pages import CHAPTERS, ROOT, Block, Command, blocks_of, commands_of

SHOP = ROOT / "examples" / "shop"
SERVICE = ("shop.py", "app.py", "test_shop.py", "test_orders.py", "test_faults.py")


def blocks_in(*pages: Path) -> list[Block]:
    return [block for page in pages for block in blocks_of(page.read_text(encoding="utf-8"))]


def test_edits_of_all_chapters_produce_the_example() -> None:
    files: dict[str, str] = {}
    for block in blocks_in(*CHAPTERS):
        if name := edited_file(block):
            files[name] = after_edit(block, files.get(name, ""))
    for name in (*SERVICE, "helpers.sh"):
        assert files[name] == (SHOP / name).read_text(encoding="utf-8")


@pytest.mark.slow
def test_bug_that_chapter_2_suggests_gives_the_report_that_it_shows(tmp_path: Path) -> None:
    blocks = blocks_in(*CHAPTERS[:2])
    files = {block.comments["save"]: block.text for block in blocks if "save" in block.comments}
    bug, report = blocks[-2:]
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


def test_overview_links_to_every_chapter_in_the_order_in_which_they_are_run() -> None:
    overview, *later = CHAPTERS
    linked = re.findall(r"^\| \d\. \[.*\]\((.*)\)", overview.read_text("utf-8"), re.MULTILINE)
    assert [overview.parent / link for link in linked] == later
    assert set(later) == set((ROOT / "docs/start/tutorial").glob("*.md"))


@pytest.mark.parametrize("page", sorted({*CHAPTERS, *map(ROOT.joinpath, CLEAN_INSTALL_PAGES)}))
def test_first_pages_have_no_job_number_sed_comment_or_hidden_command(page: Path) -> None:
    # An interactive zsh passes a comment to the command as arguments, which may go unnoticed.
    consoles = [block for block in blocks_in(page) if block.language == "console"]
    commands = [command.text for block in consoles for command in commands_of(block)]
    assert [text for text in commands if re.search(r"%\d|\bsed\b|(^|\s)#", text)] == []
    assert "<!-- setup:" not in page.read_text(encoding="utf-8")
