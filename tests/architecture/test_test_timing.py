"""Static checks that tests neither poll by hand nor put an upper limit on elapsed real time.

A loop that spins starves the process that it waits for, and a busy machine exceeds any limit on
real time. Use ``tests/waiting.py`` to wait, and a mock clock to check a duration.

Both rules are syntactic heuristics. A loop that does work, such as stepping a simulation, is not
polling. A lower limit ("it slept at least 20 ms") cannot flake, and is allowed. ``trio``'s clock is
not checked, because syntax does not show whether it is virtual.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator

import pytest

from tests.architecture.sources import Source, dotted_name, functions, load, snippet

REAL_CLOCKS = frozenset(
    f"{prefix}{name}{suffix}"
    for prefix in ("", "time.")
    for name in ("time", "monotonic", "perf_counter")
    for suffix in ("", "_ns")
)
PAUSES = frozenset({"sleep", "sleep_forever", "checkpoint"})

EXEMPT = {
    "tests.waiting": "the helper itself",
    "tests.tasks.hostile_tasks": "task functions, which workers run as a user's code",
    "tests.jepsen_like.test_time_limit": "an endless loop is what the time limit must stop",
    "tests.jepsen_like.harness.apps.programs.bank": "it runs in an app_test, on virtual time",
    "tests.jepsen_like.harness.apps.test_caught_errors": "likewise",
    "tests.jepsen_like.harness.apps.test_processes": "likewise",
    "tests.jepsen_like.harness.apps.test_stale_reads_and_leases": "likewise",
    "tests.jepsen_like.harness.apps.test_web": "likewise",
}
OLD_RELEASE_PROGRAMS = re.compile(r"tests\.(upgrade\.\w+_program|golden\.make\w*)")
"""Standalone programs, which run under an old release and cannot rely on the helper."""
DRAINING_CALLS = frozenset(
    {"_read", "anext", "decode_tick", "deliver", "drive", "poll", "receive_some", "recv", "wait"}
)
"""Calls that block or do work, so that ``while stream.recv(1): pass`` is not a spin."""


def called_names(node: ast.AST) -> set[str]:
    """Return the last name of every function that ``node`` calls."""
    calls = (each.func for each in ast.walk(node) if isinstance(each, ast.Call))
    return {getattr(function, "attr", None) or getattr(function, "id", "") for function in calls}


def is_idle(statement: ast.stmt) -> bool:
    """Whether a statement only passes, pauses or asserts."""
    if isinstance(statement, ast.With):
        return all(map(is_idle, statement.body))
    if isinstance(statement, ast.Expr):
        return bool(called_names(statement) & PAUSES)
    if isinstance(statement, ast.If):
        return all(map(is_idle, statement.body + statement.orelse))
    return isinstance(statement, ast.Pass | ast.Continue | ast.Break | ast.Return | ast.Assert)


def polling_loops(source: Source) -> list[str]:
    """Return every ``while`` loop that does nothing but test a condition."""
    return [
        source.offence(loop, "a polling loop: use wait_until or until of tests/waiting.py")
        for loop in ast.walk(source.tree)
        if isinstance(loop, ast.While) and all(map(is_idle, loop.body))
        if not called_names(loop) & DRAINING_CALLS
    ]


def is_clock_reading(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and dotted_name(node.func) in REAL_CLOCKS


def is_elapsed(node: ast.AST, variables: set[str]) -> bool:
    """Whether ``node`` grows with real time, like ``time.monotonic() - began``."""
    if isinstance(node, ast.BinOp):
        return is_elapsed(node.left, variables)
    return is_clock_reading(node) or (isinstance(node, ast.Name) and node.id in variables)


def lesser_operands(node: ast.AST) -> Iterator[ast.expr]:
    """Yield ``a`` for each ``a < b`` and ``b > a`` in ``node``."""
    for each in ast.walk(node):
        if isinstance(each, ast.Compare):
            operands = [each.left, *each.comparators]
            for left, operator, right in zip(operands, each.ops, operands[1:], strict=False):
                if isinstance(operator, ast.Lt | ast.LtE):
                    yield left
                elif isinstance(operator, ast.Gt | ast.GtE):
                    yield right


def is_date_check(operand: ast.expr) -> bool:
    """Whether ``operand`` is a date in the future, as in ``expires_at > time.time() + YEAR_S``."""
    return isinstance(operand, ast.BinOp) and isinstance(operand.op, ast.Add)


def imports_time(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.Import):
        return any(alias.name == "time" for alias in statement.names)
    return isinstance(statement, ast.ImportFrom) and statement.module == "time"


def real_time_limits(source: Source) -> list[str]:
    """Return every assertion that fails if too much real time has passed."""
    if not any(map(imports_time, source.tree.body)):
        return []  # most files, which saves seconds
    found = set()
    for function in functions(source.tree):
        durations = {
            dotted_name(node.targets[0])
            for node in ast.walk(function)
            if isinstance(node, ast.Assign) and isinstance(node.value, ast.BinOp)
            if isinstance(node.value.op, ast.Sub) and is_clock_reading(node.value.left)
        }
        found |= {
            source.offence(node, "a limit on real time: assert an event, or use virtual time")
            for node in ast.walk(function)
            if isinstance(node, ast.Assert)
            for operand in lesser_operands(node.test)
            if is_elapsed(operand, durations) and not is_date_check(operand)
        }
    return sorted(found)


def is_exempt(source: Source) -> bool:
    return source.module in EXEMPT or bool(OLD_RELEASE_PROGRAMS.fullmatch(source.module))


@pytest.mark.parametrize("rule", [polling_loops, real_time_limits])
def test_tests_follow_the_rule(rule: Callable[[Source], list[str]]) -> None:
    sources = [source for source in load("tests") if not is_exempt(source)]
    assert [offence for source in sources for offence in rule(source)] == []


@pytest.mark.parametrize(
    ("text", "is_polling"),
    [
        ("while not ready(): pass", True),
        ("while not ready(): time.sleep(0.1)", True),
        ("while not ready(): await trio.lowlevel.checkpoint()", True),
        ("while not ready(): assert time.monotonic() < deadline", True),
        ("while not ready():\n with trio.move_on_after(1): await trio.sleep_forever()", True),
        ("while True:\n if ready(): break\n sleep(1)", True),
        ("while not cluster.leaders(): cluster.run(0.01)", False),
        ("while not ready(): await changed.wait()", False),
        ("while sock.recv(100): pass", False),
    ],
)
def test_polling_loop_is_told_from_work(text: str, is_polling: bool) -> None:
    assert len(polling_loops(snippet(text))) == is_polling


@pytest.mark.parametrize(
    ("text", "is_limit"),
    [
        ("assert time.monotonic() - began < 5", True),
        ("assert 5 >= perf_counter() - began", True),
        ("assert time.time() < deadline", True),
        ("took_s = time.monotonic() - began; assert 1 <= took_s < 5", True),
        ("assert time.monotonic() - began >= 0.02", False),
        ("assert expires_at > time.time() + YEAR_S", False),
    ],
)
def test_upper_limit_on_real_time_is_told_from_other_comparisons(text: str, is_limit: bool) -> None:
    assert len(real_time_limits(snippet(f"import time\ndef test(): {text}"))) == is_limit
