"""The old rules that remain in the typed package are few, and only a replay turns them on."""

from __future__ import annotations

import ast

from tests.architecture.sources import PRODUCT, dotted_name, load

READS = 36
"""The calls of a switch outside ``paxos.upgrade``. Lower it when you remove one; never raise it."""


def find_calls(*names: str) -> list[str]:
    """Return the module of each call outside ``paxos.upgrade``."""
    return [
        source.module
        for source in load(*PRODUCT)
        if not source.module.startswith("paxos.upgrade.")
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Call) and dotted_name(node.func).rpartition(".")[2] in names
    ]


def test_number_of_switch_reads_can_only_fall():
    assert len(find_calls("old_values", "old_lookups", "sees_old_lookups")) == READS


def test_only_the_old_rules_set_the_switches():
    # A plain state keeps an acknowledged value that only the old encoding can store.
    assert find_calls("Switched") == ["statemachines.typed.store.plain_store"]
