"""The manual's application tests find bugs that are planted in its examples."""

import shutil
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT

pytestmark = pytest.mark.slow


def run_pytest(directory, *arguments):
    (directory / "pytest.ini").touch()
    command = [sys.executable, "-m", "pytest", "-q", "--paxos-seed=1", *arguments]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True).stdout


@pytest.mark.parametrize(
    ("file", "correct", "wrong", "test"),
    [
        ("shop/app.py", "sku), key=(email, idempotency_key)", "sku)", "test_faults.py"),
        pytest.param(
            "extending/register.py",
            "        request = uuid",
            "        if value is None:\n            return self.value\n        request = uuid",
            "test_register.py",
            marks=pytest.mark.nightly,
        ),
        ("extending/register.py", "self.disk += effect.records", "pass", "test_register.py"),
        (
            "extending/own_storage.py",
            "elif not records:",
            "elif len(records) < 8:",
            "test_own_storage.py::test_cluster_on_the_store_loses_no_write",
        ),
    ],
    ids=["order_without_key", "local_read", "no_disk", "lazy_sync"],
)
def test_planted_bug_is_found(tmp_path, file, correct, wrong, test):
    source = ROOT / "examples" / file
    shutil.copytree(source.parent, tmp_path, dirs_exist_ok=True)
    assert source.read_text().count(correct) == 1
    (tmp_path / source.name).write_text(source.read_text().replace(correct, wrong))
    output = run_pytest(tmp_path, test, "--paxos-budget=200")
    assert " fails: " in output and "FAULT" in output, output


COMPARES_LISTS = """
from jepsen_like.harness import app_test

@app_test
async def test_lists(world):
    assert [2] == [1]
"""


def test_report_in_a_color_terminal_shows_a_plain_comparison(tmp_path):
    (tmp_path / "test_lists.py").write_text(COMPARES_LISTS)
    output = run_pytest(tmp_path, "--color=yes", "-v")
    assert "At index 0 diff: 2 != 1" in output and r"\x1b" not in output
