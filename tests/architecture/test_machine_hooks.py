"""``MachineHooks`` lists the private members that the core uses, as the machines define them."""

from __future__ import annotations

import ast
from dataclasses import dataclass
from inspect import signature
from typing import get_args, get_protocol_members

import pytest

from paxos.core.machine_hooks import HookAttribute, MachineHooks
from statemachines import typed
from statemachines.edge_config import EdgeConfig
from statemachines.task_log import TaskLog
from tests.architecture.sources import Source, load_below, snippet

HOOKS = sorted(get_protocol_members(MachineHooks))


@dataclass
class Empty(typed.State):
    pass


def private_lookups(source: Source) -> list[str]:
    """Return each lookup of a private name or a hook, and each look into a class's namespace."""
    found = []
    for node in ast.walk(source.tree):
        match node:
            case ast.Call(ast.Name("getattr" | "hasattr"), [_, ast.Constant(str(name)), *_]) if (
                name in HOOKS or (name.startswith("_") and not name.endswith("__"))
            ):
                found.append(source.offence(node, f"declare {name} in MachineHooks"))
            case ast.Call(ast.Name("vars"), [ast.Call(ast.Name("type"))]):
                found.append(source.offence(node, "use find_hook"))
    return found


def test_core_looks_up_hooks_in_one_module():
    modules = {each.module for each in load_below("paxos.core") if private_lookups(each)}
    assert modules == {"paxos.core.machine_hooks"}


@pytest.mark.parametrize(
    "text", ["getattr(m, '_new', None)", "hasattr(m, 'is_task_log')", "'_new' in vars(type(m))"]
)
def test_lookup_elsewhere_is_reported(text):
    assert len(private_lookups(snippet(text))) == 1


@pytest.mark.parametrize("name", HOOKS)
def test_hook_has_an_implementation_with_the_declared_parameters(name):
    machines = [m for m in (typed.Machine(Empty), EdgeConfig(), TaskLog()) if hasattr(m, name)]
    assert machines
    if callable(declared := getattr(MachineHooks, name)):
        parameters = list(signature(declared).parameters)[1:]
        assert all(list(signature(getattr(m, name)).parameters) == parameters for m in machines)
    else:
        assert name in get_args(HookAttribute.__value__)
