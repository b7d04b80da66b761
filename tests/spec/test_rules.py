"""The specifications, the protocol page, the code and the simulator have the same rules."""

import os
import re
import shutil
import subprocess

import pytest

from spec.rules import SPECIFICATIONS, digest_of, rules_in, translation_of, with_checksum
from tests.selection import ROOT

RULES = [rule for path in SPECIFICATIONS for rule in rules_in(path)]


def test_each_rule_has_a_name_of_its_own():
    text = "".join(path.read_text() for path in SPECIFICATIONS)
    assert sorted(re.findall(r"# rule: (.*)", text)) == sorted(set(RULES))


def test_protocol_page_names_every_rule():
    names = re.findall(r"`(\w+)`", (ROOT / "docs/consensus/protocol.md").read_text())
    assert not set(RULES) - set(names)


def test_core_marks_every_rule_and_no_other():
    source = "".join(path.read_text() for path in (ROOT / "paxos/core").rglob("*.py"))
    marks = re.findall(r"# rule: (\w+(?:, \w+)*)", source)
    assert {name for mark in marks for name in mark.split(", ")} == set(RULES)


def test_protocol_page_counts_the_rules_and_the_counterexamples():
    page = " ".join((ROOT / "docs/consensus/protocol.md").read_text().split())
    count = (ROOT / "spec/scenarios.py").read_text().count("\n@counterexample\n")
    assert f"all {len(RULES)} rules" in page
    assert f"For {count} rules" in page


@pytest.mark.parametrize("path", SPECIFICATIONS, ids=lambda path: path.name)
def test_simulator_has_the_translation_of_the_current_specification(path):
    text = translation_of(path).read_text()
    assert digest_of(path) in text, "run `make proof`"
    assert text == with_checksum(text.rpartition("\n# checksum")[0]), "edit the specification"


@pytest.mark.parametrize(("options", "status"), [([], 1), (["--if-possible"], 0)])
def test_machine_without_the_python_for_ivy_says_so(tmp_path, options, status):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ("bash", "cmp", "dirname", "uname"):
        (programs / name).symlink_to(shutil.which(name))
    done = subprocess.run(
        [tmp_path / ".ci/proof", *options],
        env=os.environ | {"PATH": str(programs)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == status
    assert done.stderr.startswith("NOT PROVED")
