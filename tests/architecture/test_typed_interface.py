"""``paxos`` uses no private member of a typed machine, except the declared hooks.

An import contract covers imports, but it cannot see attributes.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from statemachines import typed
from statemachines.typed.interface import NodeHooks
from tests.architecture.sources import Source, dotted_name, load, snippet


@dataclass
class Empty(typed.State):
    pass


PRIVATE = {n for n in dir(typed.Machine(Empty)) if n.startswith("_") and not n.startswith("__")}
HOOKS = PRIVATE & {*vars(NodeHooks), *NodeHooks.__annotations__}


def private_names(node: ast.AST) -> Iterator[tuple[ast.AST, str]]:
    """Yield such names as attributes, and as strings for ``getattr`` or ``in vars(...)``."""
    match node:
        case ast.Assign(targets=[ast.Name("__slots__")]):
            return
        case ast.Attribute(owner, name) if name in PRIVATE and dotted_name(owner) != "self":
            yield node, name
        case ast.Constant(str(name)) if name in PRIVATE:
            yield node, name
    for child in ast.iter_child_nodes(node):
        yield from private_names(child)


def violations(source: Source) -> list[str]:
    return [
        source.offence(node, f"{name} is private: add a function to statemachines.typed.interface")
        for node, name in private_names(source.tree)
        if name not in HOOKS
    ]


def test_paxos_uses_only_the_declared_hooks():
    # The old rules replace parts of the machine.
    sources = [each for each in load("paxos") if not each.module.startswith("paxos.upgrade.")]
    assert [each for source in sources for each in violations(source)] == []


@pytest.mark.parametrize(
    "text",
    [
        "machine._generations[-1]",
        "self._machine._store.read(f)",
        "getattr(machine, '_active', None)",
        "'_fork' in vars(type(machine))",
    ],
)
def test_use_of_another_private_member_is_reported(text):
    assert len(violations(snippet(text))) == 1
