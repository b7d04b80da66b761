"""Each mutant applies to the source and is detected by the tests or invariants that it names."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from jepsen_like.sim.invariants import INVARIANT_NAMES
from tests.mutation.patches import ROOT, Patch, PatchInvalid, apply, read_patches
from tests.mutation.runner import SearchOptions, control, run_mutant

MUTANTS = read_patches(ROOT / "tests" / "mutants")
EACH_MUTANT = pytest.mark.parametrize("bug", MUTANTS, ids=lambda bug: bug.id)


@EACH_MUTANT
def test_mutant_applies_to_the_current_source(bug: Patch, tmp_path: Path) -> None:
    for file, _, _ in bug.edits:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, tmp_path / file)
    apply(bug, tmp_path.resolve())
    assert bug.edits
    for file, _, _ in bug.edits:
        assert (tmp_path / file).read_text() != (ROOT / file).read_text()


@EACH_MUTANT
def test_mutant_uses_no_removed_attribute(bug: Patch) -> None:
    """Otherwise an AttributeError would count as a detection, even if no check sees the bug."""
    added = "".join(new for _, _, new in bug.edits)
    made = set(re.findall(r"(?:def |self\.)(\w+)(?:\(self|(?:: [^=\n]+)? = )", added))
    for file, _, new in bug.edits:
        there = set(re.findall(r"\w+", (ROOT / file).read_text(encoding="utf-8")))
        assert set(re.findall(r"self\.(\w+)", new)) <= there | made


@EACH_MUTANT
def test_mutant_documents_its_effect_and_references_existing_checks(bug: Patch) -> None:
    assert bug.breaks.endswith(".")
    assert bug.expected or bug.tests
    for test in bug.tests:
        file, _, name = test.partition("[")[0].partition("::")
        assert f"def {name}" in (ROOT / file).read_text(encoding="utf-8")


def test_every_invariant_has_a_mutant() -> None:
    found = {bug.expected[0] for bug in MUTANTS if len(bug.expected) == 1}  # by nothing else
    edge_properties = {
        *("exactly-once upload", "progress", "read-your-writes", "bounded staleness"),
        *("exactly-once send", "no silent loss", "justified rejection", "correct receipt"),
        *("queues drain", "send order", "justified hold", "faithful resend"),
    }
    formation_properties = {
        *("one cluster", "no lost write", "one ID per lost disk", "a removal lasts", "healing"),
        *("no deleted log", "no copy joins", "only a named cluster", "fault tolerance"),
        *("no plaintext after TLS", "no lost time", "no foreign data", "one writer"),
        *("staging stops nothing", "no empty cluster", "no early success"),
    }
    node_properties = {
        *("durable votes", "complete recovery", "covered compaction", "fresh reads"),
        *("no unexplained failure", "safe recovery", "safe removal"),
    }
    feed_properties = {"exact copy", "each change once", "no needless loss"}
    named = edge_properties | formation_properties | node_properties | feed_properties
    numbered = {f"I{number}" for number in INVARIANT_NAMES}
    assert found == numbered | named | {"unchanged results", "results wait"}


@pytest.mark.nightly
@EACH_MUTANT
def test_mutant_is_detected_by_its_expected_check_within_its_seed_budget(bug: Patch) -> None:
    result = run_mutant(bug, SearchOptions())
    assert result.state == "found", result.trouble


@pytest.mark.nightly
def test_control_run_without_mutants_has_no_failures() -> None:
    tests = [bug for bug in MUTANTS if bug.tests]
    seeds = next(bug for bug in MUTANTS if bug.expected == ("I4",))
    results = [run_mutant(seeds, SearchOptions())]
    for bug in tests:
        results[0].ran |= dict.fromkeys(bug.tests, 1)
    ran, findings = control(results)
    assert findings == []
    assert ran["tests"] >= len({test for bug in tests for test in bug.tests})
    assert ran["cluster"] > 0


# --- invalid mutants -----------------------------------------------------------------------------

EDIT = (
    '[[edit]]\nfile = "paxos/core/consensus/quorum.py"\n'
    'old = "class Quorums"\nnew = "class Quora"\n'
)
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
def test_invalid_mutant_file_is_rejected_with_its_name(tmp_path: Path, text: str) -> None:
    (tmp_path / "x1.toml").write_text(text)
    with pytest.raises(PatchInvalid, match=r"x1\.toml: invalid mutant"):
        read_patches(tmp_path)


@pytest.mark.parametrize(
    ("file", "old", "complaint"),
    [
        ("jepsen_like/history.py", "import", "is no file of paxos"),
        ("../paxos/core/consensus/quorum.py", "import", "is no file of paxos"),
        ("paxos/core/consensus/quorum.py", "self.voters", r"occurs \d+ times, not once"),
        ("paxos/core/consensus/quorum.py", "class Quorums:", "is no Python"),
    ],
)
def test_inapplicable_edit_is_rejected(tmp_path: Path, file: str, old: str, complaint: str) -> None:
    for each in ("paxos/core/consensus/quorum.py", "jepsen_like/history.py"):
        (tmp_path / each).parent.mkdir(parents=True)
        shutil.copy(ROOT / each, tmp_path / each)
    with pytest.raises(PatchInvalid, match=complaint):
        apply(Patch("X1", "t", edits=((file, old, "class"),)), tmp_path.resolve())
