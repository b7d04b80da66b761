"""Every test is in a tier, and something runs every tier."""

import ast
import re
from itertools import combinations

import pytest

from tests import selection, tiers
from tests.selection import ROOT

TESTS = ROOT / "tests"


def recipes():
    """Return each Makefile target's prerequisites and commands as one text."""
    makefile = (ROOT / "Makefile").read_text()
    return dict(re.findall(r"^([a-z]+):(.*\n(?:\t.*\n)*)", makefile, re.MULTILINE))


def tiers_of(target):
    return re.findall(r"--tier=(\w+)", recipes()[target])


@pytest.fixture
def collected(pytestconfig):
    return pytestconfig.stash[tiers.COLLECTED]


def test_nightly_runs_every_collected_test_once(collected):
    run = [item for tier in tiers_of("nightly") for item in tiers.select(collected, tier)]
    assert sorted(item.nodeid for item in run) == sorted(item.nodeid for item in collected)


def test_ci_runs_all_but_the_nightly_tests_over_its_shares(collected):
    script = (ROOT / ".ci" / "run").read_text()
    targets = re.findall(r"^step .* run_tests (\w+)$", script, re.MULTILINE)
    run = {
        item
        for target in targets
        for tier in tiers_of(target)
        for share in (range(1, selection.SHARES + 1) if tier == "ci" else [None])
        for item in tiers.select(collected, tier, share)
    }
    assert run == {item for item in collected if not item.get_closest_marker("nightly")}


def test_any_combination_of_marks_is_in_exactly_one_nightly_tier():
    marks = ("slow", "gate", "nightly", "alone")
    for chosen in (each for count in range(5) for each in combinations(marks, count)):
        group = tiers.group_of(chosen)
        assert sum(group in tiers.GROUPS_BY_TIER[tier] for tier in tiers_of("nightly")) == 1


def test_a_schedule_runs_the_nightly_tests():
    workflow = (ROOT / ".github" / "workflows" / "nightly.yml").read_text()
    assert "- cron:" in workflow
    assert "run: .ci/run nightly" in workflow
    assert 'run_tests "$1"' in (ROOT / ".ci" / "run").read_text()


def test_the_jobs_of_a_release_run_every_collected_test_once(collected):
    assert ".ci/release-jobs" in recipes()["release"]
    script = (ROOT / ".ci" / "release-jobs").read_text()
    assert re.findall(r"--tier=(\w+)", script) == ["alone", "all"]
    run = tiers.select(collected, "alone")
    # test_release_jobs.py shows that each folder's job gets exactly the files of this pattern.
    files = set(TESTS.rglob("test_*.py"))
    run += [item for item in tiers.select(collected, "all") if item.path in files]
    assert sorted(item.nodeid for item in run) == sorted(item.nodeid for item in collected)


def test_no_test_is_in_a_file_that_pytest_does_not_collect():
    programs = (path for path in TESTS.rglob("*.py") if not path.name.startswith("test_"))
    hidden = [
        f"{path.relative_to(ROOT)}::{node.name}"
        for path in programs
        if "def test_" in (text := path.read_text())
        for node in ast.parse(text).body
        if getattr(node, "name", "").startswith(("test_", "Test"))
    ]
    assert hidden == []
