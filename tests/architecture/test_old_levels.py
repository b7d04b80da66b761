"""Outside ``paxos.upgrade``, comparisons with a feature level below 12 can only become fewer.

``test_typed_switches.py`` counts the reads of the typed package's switches.
"""

from __future__ import annotations

import ast
from collections import Counter

import pytest

from paxos.core import config
from tests.architecture.sources import Source, dotted_name, load, load_below, snippet

REMAINING = {
    "paxos/codec/configuration.py": 1,
    "paxos/codec/records.py": 2,
    "paxos/codec/snapshot.py": 2,
    "paxos/replay/check.py": 1,
    "paxos/replay/comparison.py": 1,
    "paxos/replay/startup.py": 1,
    "paxos/storage/sqlite.py": 1,
}
"""The comparisons in each file. Lower a number when you remove one; never raise it."""


def is_old_level(node: ast.expr, has_level_operand: bool) -> bool:
    match node:
        case ast.Constant(int(level)):  # levels are numbered from 1, so 1 is a range check
            return has_level_operand and 1 < level < config.FEATURE_MIN
        case ast.BinOp(left, ast.Sub()) if dotted_name(left).endswith("FEATURE_MIN"):
            return True
        case ast.BinOp(left):
            return is_old_level(left, has_level_operand=False)
    name = dotted_name(node).rpartition(".")[2]
    level = getattr(config, name, config.FEATURE) if name.startswith("FEATURE_") else config.FEATURE
    return level < config.FEATURE_MIN


def old_comparisons(source: Source) -> list[str]:
    """Return the comparisons with an old level, those by ``min`` and ``max`` included."""
    found = []
    for node in ast.walk(source.tree):
        match node:
            case ast.Compare(first, _, rest) | ast.Call(ast.Name("min" | "max"), [first, *rest]):
                operands = [first, *rest]
                names = [dotted_name(each) for each in operands]
                is_level = any("feature" in name or name.endswith("level") for name in names)
                if any(is_old_level(each, is_level) for each in operands):
                    found.append(source.offence(node, "move this rule to paxos.upgrade"))
    return found


def test_core_compares_no_old_level():
    assert [each for source in load_below("paxos.core") for each in old_comparisons(source)] == []


def test_old_comparisons_elsewhere_are_the_listed_ones():
    counts = Counter(
        source.place
        for source in load("paxos", "statemachines", "transports")
        if not source.module.startswith("paxos.upgrade.")
        for _ in old_comparisons(source)
    )
    assert dict(counts) == REMAINING


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("at.feature >= FEATURE_BASELINE", 1),
        ("self._level < 9", 1),
        ("max(feature, config.FEATURE_BASELINE)", 1),
        ("level == FEATURE_MIN - 1", 1),
        ("at.feature < FEATURE_MIN", 0),
        ("len(fields) < 9", 0),
    ],
)
def test_comparison_is_found_however_it_names_the_level(text, count):
    assert len(old_comparisons(snippet(text))) == count
