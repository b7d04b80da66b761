"""``python -m jepsen_like mutants``: its output and exit statuses."""

from __future__ import annotations

import difflib
import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from jepsen_like.cli import mutants
from tests.mutation.patches import ROOT

COMMENT = """\
id = "X1"
title = "a comment"
tests = ["tests/core/consensus/test_quorum.py"]
[[edit]]
file = "paxos/core/consensus/quorum.py"
old = "class Quorums:"
new = "class Quorums:  # nothing"
"""


def run(*words: str) -> Result:
    """Run the command; the program's exit status is what it returns."""
    return CliRunner().invoke(mutants.mutants_command, words, standalone_mode=False)


@pytest.mark.slow
def test_json_output_includes_the_shrunk_failure_and_the_control_run() -> None:
    done = run("--only", "B1", "--bases", "1", "--shrink", "60", "--json")
    mutant, summary = map(json.loads, done.stdout.splitlines())
    assert (mutant["state"], mutant["found_by"], mutant["profile"]) == ("found", ["I4"], "cluster")
    assert mutant["median_seeds"] >= 1
    assert 0 < mutant["steps"] < 30
    assert ">>> I4" in mutant["story"][-1]
    assert mutant["case"]["plan"]
    assert (done.return_value, summary["status"], summary["found"]) == (0, 0, 1)
    assert summary["control"]["findings"] == 0


@pytest.mark.slow
def test_surviving_mutant_exits_with_1(tmp_path: Path) -> None:
    (tmp_path / "x1.toml").write_text(COMMENT)
    done = run("--from", str(tmp_path))
    assert "NOT FOUND" in done.stdout
    assert done.return_value == 1


@pytest.mark.nightly
def test_unified_diff_mutant_is_detected_by_the_default_tests(tmp_path: Path) -> None:
    file = "paxos/core/consensus/quorum.py"
    old = (ROOT / file).read_text().splitlines(keepends=True)
    new = [line.replace("self.phase2 <= n:", "self.phase2 < n:") for line in old]
    diff = difflib.unified_diff(old, new, f"a/{file}", f"b/{file}")
    (tmp_path / "theirs.patch").write_text("".join(diff))
    done = run("--from", str(tmp_path), "--json")
    mutant = json.loads(done.stdout.splitlines()[0])
    assert (mutant["id"], mutant["state"], done.return_value) == ("theirs", "found", 0)


@pytest.mark.slow
def test_no_runnable_mutant_exits_with_2(tmp_path: Path) -> None:
    (tmp_path / "x1.toml").write_text('id = "X1"\ntitle = "t"\nwaits_for = "leases"\n')
    done = run("--from", str(tmp_path))
    assert "X1   WAITS: leases" in done.stdout
    assert done.return_value == 2


@pytest.mark.slow
def test_mutant_that_no_longer_applies_exits_with_3(tmp_path: Path) -> None:
    (tmp_path / "x1.toml").write_text(COMMENT.replace('old = "class', 'old = "no class'))
    done = run("--from", str(tmp_path))
    assert (
        "INVALID: X1: in paxos/core/consensus/quorum.py the text to replace occurs 0 times"
        in done.stdout
    )
    assert done.return_value == 3


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["--from", "/no/such"], "there is no such directory"),
        (["--only", "Z9"], "no mutant is named Z9"),
    ],
)
def test_missing_directory_or_mutant_gives_a_clear_error(words: list[str], complaint: str) -> None:
    assert complaint in str(run(*words).exception)


def test_mutants_command_requires_a_source_checkout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mutants, "CHECKOUT_DIR", tmp_path)
    assert "needs a source checkout" in str(run("--json").exception)
