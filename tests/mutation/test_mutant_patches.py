"""Each mutant applies to the source and is detected by the tests or invariants that it names."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from jepsen_like.sim.invariants import NAMES
from tests.mutation.hunt import Order, control, hunt
from tests.mutation.patches import ROOT, Patch, PatchInvalid, apply, read_patches

BUGS = read_patches(ROOT / "tests" / "mutants")
EACH = pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.id)


@EACH
def test_known_bug_applies_to_todays_source(bug: Patch, tmp_path: Path) -> None:
    for file, _, _ in bug.edits:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, tmp_path / file)
    apply(bug, tmp_path.resolve())
    assert bug.edits
    for file, _, _ in bug.edits:
        assert (tmp_path / file).read_text() != (ROOT / file).read_text()


@EACH
def test_known_bug_uses_no_attribute_that_is_gone(bug: Patch) -> None:
    """Otherwise an AttributeError would count as a detection, even if no check sees the bug."""
    added = "".join(new for _, _, new in bug.edits)
    made = set(re.findall(r"(?:def |self\.)(\w+)(?:\(self|(?:: [^=\n]+)? = )", added))
    for file, _, new in bug.edits:
        there = set(re.findall(r"\w+", (ROOT / file).read_text(encoding="utf-8")))
        assert set(re.findall(r"self\.(\w+)", new)) <= there | made


@EACH
def test_known_bug_says_what_it_breaks_and_names_what_finds_it(bug: Patch) -> None:
    assert bug.breaks.endswith(".")
    assert bug.expected or bug.tests
    for test in bug.tests:
        file, _, name = test.partition("[")[0].partition("::")
        assert f"def {name}" in (ROOT / file).read_text(encoding="utf-8")


def test_each_invariant_has_a_known_bug_that_it_finds() -> None:
    found = {bug.expected[0] for bug in BUGS if len(bug.expected) == 1}  # by nothing else
    edge_properties = {"exactly-once upload", "progress", "read-your-writes", "bounded staleness"}
    formation_properties = {
        *("one cluster", "no lost write", "one ID per lost disk", "a removal lasts", "healing")
    }
    assert found == {f"I{number}" for number in NAMES} | edge_properties | formation_properties


@pytest.mark.nightly
@EACH
def test_mutant_within_its_budget_is_found_by_a_check_it_names(bug: Patch) -> None:
    result = hunt(bug, Order())
    assert result.state == "found", result.trouble


@pytest.mark.nightly
def test_unchanged_copy_over_the_tests_and_seeds_of_known_bugs_is_found_guilty_of_nothing() -> None:
    tests = [bug for bug in BUGS if bug.tests]
    seeds = next(bug for bug in BUGS if bug.expected == ("I4",))
    results = [hunt(seeds, Order())]
    for bug in tests:
        results[0].ran |= dict.fromkeys(bug.tests, 1)
    ran, findings = control(results)
    assert findings == []
    assert ran["tests"] >= len({test for bug in tests for test in bug.tests})
    assert ran["cluster"] > 0


# --- invalid mutants -----------------------------------------------------------------------------

EDIT = '[[edit]]\nfile = "paxos/core/quorum.py"\nold = "class Quorums"\nnew = "class Quora"\n'
NAMED = 'id = "X1"\ntitle = "t"\n'


@pytest.mark.parametrize(
    "text",
    [
        "id = ",
        'id = "X1"\n' + EDIT,
        NAMED,
        NAMED + "seed = 3\n" + EDIT,
        NAMED + "seeds = 0\n" + EDIT,
        NAMED + '[[edit]]\nfile = "a"\n',
    ],
)
def test_file_that_holds_no_known_bug_is_refused_by_name(tmp_path: Path, text: str) -> None:
    (tmp_path / "x1.toml").write_text(text)
    with pytest.raises(PatchInvalid, match=r"x1\.toml: invalid mutant"):
        read_patches(tmp_path)


@pytest.mark.parametrize(
    ("file", "old", "complaint"),
    [
        ("jepsen_like/history.py", "import", "is no file of paxos"),
        ("../paxos/core/quorum.py", "import", "is no file of paxos"),
        ("paxos/core/quorum.py", "self.voters", r"occurs \d+ times, not once"),
        ("paxos/core/quorum.py", "class Quorums:", "is no Python"),
    ],
)
def test_edit_that_cannot_be_made_is_refused(
    tmp_path: Path, file: str, old: str, complaint: str
) -> None:
    for each in ("paxos/core/quorum.py", "jepsen_like/history.py"):
        (tmp_path / each).parent.mkdir(parents=True)
        shutil.copy(ROOT / each, tmp_path / each)
    with pytest.raises(PatchInvalid, match=complaint):
        apply(Patch("X1", "t", edits=((file, old, "class"),)), tmp_path.resolve())
