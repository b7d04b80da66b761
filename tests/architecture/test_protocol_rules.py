"""Static checks of the protocol's safety rules.

The acceptor and learner take no time arguments, so agreement cannot depend on clocks. A Prepare,
Promise or Accepted is created only for the ``then`` of a Persist, so it is sent only after a
durable write. This rule traces each message through local variables and return values to its
Persist, and rejects what it cannot trace.

``python -O`` removes asserts, so production code may use them only to narrow types.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable

import pytest

from tests.architecture.sources import (
    PRODUCT,
    Source,
    dotted_name,
    functions,
    load,
    load_below,
    snippet,
)

CLOCK_FREE_MODULES = ("paxos.core.consensus.acceptor", "paxos.core.consensus.learner")
TIME_WORDS = frozenset({"now", "deadline", "timeout", "instant", "elapsed"})
TIME_TYPES = frozenset({"Instant"})

VOTES = frozenset({"Prepare", "Promise", "Accepted"})
VOTE_CREATORS = ("paxos.codec", "paxos.testing", "jepsen_like", "tests")
"""Outside the core, only the decoder and test code may create votes."""


def time_violations(source: Source) -> list[str]:
    """Return every parameter that is a time, by its name or its type."""
    offences = []
    for function in functions(source.tree):
        arguments = function.args
        for each in (*arguments.posonlyargs, *arguments.args, *arguments.kwonlyargs):
            named = TIME_WORDS & set(each.arg.split("_"))
            typed = each.annotation is not None and dotted_name(each.annotation) in TIME_TYPES
            if named or typed:
                offences.append(source.offence(function, f"{function.name} takes {each.arg}"))
    return offences


class VoteFlow:
    """Follows votes from where they are made to the Persist that holds them back."""

    def __init__(self, sources: Iterable[Source]) -> None:
        self._sources = list(sources)
        # Functions that return votes: calling one is as good as making one.
        self._makers: set[str] = set()

    def offences(self) -> list[str]:
        """Return every vote that is, or may be, in no Persist's ``then``."""
        while True:
            before = len(self._makers)
            found = [text for source in self._sources for text in self._in_source(source)]
            if len(self._makers) == before:
                return found

    def _in_source(self, source: Source) -> list[str]:
        offences = []
        for function in functions(source.tree):
            parents = {
                child: node for node in ast.walk(function) for child in ast.iter_child_nodes(node)
            }
            carriers: set[str] = set()
            while True:
                before = len(carriers)
                loose = [
                    node
                    for node in ast.walk(function)
                    if self._is_vote(node, carriers)
                    and not self._is_held(node, function, parents, carriers)
                ]
                if len(carriers) == before:
                    break
            offences += [source.offence(each, f"{ast.unparse(each)} leaves") for each in loose]
        return offences

    def _is_vote(self, node: ast.AST, carriers: set[str]) -> bool:
        if isinstance(node, ast.Call):
            name = (
                node.func.attr if isinstance(node.func, ast.Attribute) else dotted_name(node.func)
            )
            return name in VOTES or name in self._makers
        return isinstance(node, ast.Name) and node.id in carriers and not _is_stored(node)

    def _is_held(
        self,
        node: ast.AST,
        function: ast.FunctionDef | ast.AsyncFunctionDef,
        parents: dict[ast.AST, ast.AST],
        carriers: set[str],
    ) -> bool:
        """Whether a vote ends in a ``then``; notes the names and functions it passes through."""
        child = node
        while child is not function:
            parent = parents[child]
            if isinstance(parent, ast.Call) and _is_then(parent, child):
                return True
            if isinstance(parent, ast.Return | ast.Yield):
                self._makers.add(function.name)
                return True
            if isinstance(parent, ast.Assign | ast.AnnAssign):
                targets = parent.targets if isinstance(parent, ast.Assign) else [parent.target]
                carriers |= {each.id for each in targets if isinstance(each, ast.Name)}
                return all(isinstance(each, ast.Name) for each in targets)
            if isinstance(parent, ast.Call) and _appends_to_variable(parent, child):
                carriers.add(dotted_name(parent.func).partition(".")[0])
                return True
            if isinstance(parent, ast.Call) and parent.func is child:
                return True  # then.append(...): its argument is checked
            child = parent
        return False


def _is_stored(node: ast.Name) -> bool:
    return isinstance(node.ctx, ast.Store)


def _is_then(call: ast.Call, child: ast.AST) -> bool:
    """Whether ``child`` is the ``then`` of a Persist: its second argument, or the keyword."""
    if dotted_name(call.func) != "Persist":
        return False
    in_second = len(call.args) > 1 and call.args[1] is child
    return in_second or any(each is child and each.arg == "then" for each in call.keywords)


def _appends_to_variable(call: ast.Call, child: ast.AST) -> bool:
    """Whether the call is ``name.append(child)`` or ``name.extend(child)``."""
    name, _, method = dotted_name(call.func).partition(".")
    return bool(name) and method in {"append", "extend"} and child in call.args


def vote_creation_violations(source: Source) -> list[str]:
    """Return every vote made in a module that neither decides on one nor tests one."""
    if source.module.startswith(("paxos.core.", *VOTE_CREATORS)):
        return []
    return [
        source.offence(node, f"makes a {dotted_name(node.func)}")
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Call) and dotted_name(node.func).rpartition(".")[2] in VOTES
    ]


def assert_violations(source: Source) -> list[str]:
    """Return every assert that does more than narrow a type."""
    return [
        source.offence(node, f"asserts {ast.unparse(node.test)}; use ensure()")
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Assert) and not _narrows(node.test)
    ]


def _narrows(test: ast.expr) -> bool:
    if isinstance(test, ast.BoolOp) and isinstance(test.op, ast.And):
        return all(_narrows(each) for each in test.values)
    if isinstance(test, ast.Call):
        return dotted_name(test.func) == "isinstance"
    return isinstance(test, ast.Compare) and ast.unparse(test).endswith(("is None", "is not None"))


@pytest.mark.parametrize("module", CLOCK_FREE_MODULES)
def test_acceptor_and_learner_have_no_time_parameters(module: str) -> None:
    (source,) = load_below(module)
    assert time_violations(source) == []


@pytest.mark.slow
@pytest.mark.gate
def test_core_sends_votes_only_after_a_durable_write() -> None:
    sources = load_below("paxos.core")
    made = {name for source in sources for name in _votes_made(source)}
    assert made == VOTES
    assert VoteFlow(sources).offences() == []


def test_only_core_codec_and_test_code_create_votes() -> None:
    assert [text for source in load(*PRODUCT) for text in vote_creation_violations(source)] == []


def _votes_made(source: Source) -> set[str]:
    calls = (node for node in ast.walk(source.tree) if isinstance(node, ast.Call))
    return {name for call in calls if (name := dotted_name(call.func)) in VOTES}


@pytest.mark.parametrize(
    "text",
    [
        "def handle(self, now: float): ...",
        "def handle(self, at: Instant): ...",
        "def handle(self, *, lease_timeout: float): ...",
        "class A:\n    def handle(self, deadline): ...",
    ],
)
def test_time_parameter_is_flagged(text: str) -> None:
    assert len(time_violations(snippet(text))) == 1


@pytest.mark.parametrize(
    "text",
    [
        "def f(): send(Accepted(1))",
        "def f(): return [Send(2, x) for x in g(Promise(1))], None\ndef h(): send(f())",
        "def f():\n    message = Promise(1)\n    send(message)",
        "def f():\n    out = []\n    out.append(Send(1, Accepted(1)))\n    send(out)",
        "def f(): send(Persist((Accepted(1),), ()))",
        "def f(): send(Persist(records=Accepted(1), then=()))",
        "def f(self): self.kept = Prepare(1)",
        "def f(self): return Prepare(1)\ndef g(self): send(self.f())",
        "def f():\n    message = Promise(1)\n    other = message\n    send(other)",
    ],
)
def test_vote_sent_without_a_durable_write_is_flagged(text: str) -> None:
    assert VoteFlow([snippet(text)]).offences()


@pytest.mark.parametrize(
    "text",
    [
        "def f(): send(Persist((r,), (Send(1, Accepted(1)),)))",
        "def f(): return [Persist((), then=tuple(Send(v, Prepare(1)) for v in w))]",
        "def f():\n    then = (Send(1, Accepted(1)),)\n    return [Persist((), then)]",
        (
            "def f():\n    then = []\n    for v in w:\n        then.append(Send(v, Prepare(1)))\n"
            "    return [Persist((), tuple(then))]"
        ),
        "def f(self): return Prepare(1)\ndef g(self): return [Persist((r,), (Send(1, self.f()),))]",
        "def f(message):\n    if isinstance(message, Accepted): pass",
    ],
)
def test_vote_sent_after_a_durable_write_is_not_flagged(text: str) -> None:
    assert VoteFlow([snippet(text)]).offences() == []


def test_vote_created_in_the_runtime_is_flagged() -> None:
    assert vote_creation_violations(snippet("x = messages.Promise(1)", "paxos.runtime.node"))


@pytest.mark.slow
@pytest.mark.gate
def test_production_asserts_only_narrow_types() -> None:
    assert [text for source in load(*PRODUCT) for text in assert_violations(source)] == []


def test_assert_used_as_a_runtime_check_is_flagged() -> None:
    narrowing = "assert x is not None and isinstance(y, int)"
    assert assert_violations(snippet(narrowing)) == []
    assert len(assert_violations(snippet("assert x > 1\nassert isinstance(x, int) and x > 1"))) == 2
