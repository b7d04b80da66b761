"""The types that a schema below feature level 10 cannot run."""

from dataclasses import dataclass, make_dataclass
from typing import TypedDict

import pytest
from pydantic import SecretStr

from paxos import typed
from paxos.core.errors import MachineIncompatible
from tests.statemachines.typed.ordinary_types import Comment
from tests.upgrade.old_schemas import schema_at, with_old_rules


class Name(TypedDict):
    name: str


def command_machine(annotation, version=1):
    @dataclass
    class Empty(typed.State):
        pass

    @dataclass(frozen=True)
    class Post(typed.Command[Empty, str]):
        value: annotation

        def apply(self, state, at):
            return repr(self.value)

    return typed.Machine(Empty, Post, version=version), Post


@pytest.mark.parametrize(
    ("annotation", "text"),
    [(Comment, "recursive type"), (dict, "JSON value"), (Name, "TypedDict"), (SecretStr, "secret")],
)
def test_cluster_below_level_10_refuses_a_new_type(annotation, text):
    old = typed.Machine(make_dataclass("Empty", [], bases=(typed.State,)))
    new, _ = command_machine(annotation)
    with pytest.raises(MachineIncompatible, match=f"{text} in Post needs .* 10.*paxos snapshot"):
        with_old_rules(new).adopt(1, schema_at(old, 9))
