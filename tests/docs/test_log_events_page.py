"""Every log call passes a code, and docs/reference/log-events.md lists exactly those codes."""

import ast
import re

import pytest

from tests.docs.pages import ROOT

LOG_FUNCTION = re.compile(
    r"(\b_?log|logger\(.*\)|limiter)\.(info|warning|error|warn)$|host\.log$|format_log_line$"
)
"""The usual spellings of a log call. For any other, mypy reports a missing code."""

MAY_LOG = re.compile(r"paxos\.logging\b|log\.(info|warning|error)\(|\.(warn|log)\(")


def documented_codes() -> set[str]:
    page = (ROOT / "docs/reference/log-events.md").read_text(encoding="utf-8")
    first_column = "".join(re.findall(r"^\|([^|]+)", page, re.MULTILINE))
    return set(re.findall(r"`([^`]+)`", first_column))


@pytest.fixture(scope="module")
def calls() -> list[tuple[str, ast.Call]]:
    """The calls in the modules that log, with their locations."""
    return [
        (f"{path.relative_to(ROOT)}:{node.lineno}", node)
        for package in ("paxos", "transports")
        for path in sorted((ROOT / package).rglob("*.py"))
        if MAY_LOG.search(source := path.read_text(encoding="utf-8"))
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call)
    ]


def code_argument(call: ast.Call) -> ast.expr | None:
    return next((each.value for each in call.keywords if each.arg == "code"), None)


def literals(expression: ast.expr | None) -> set[str]:
    match expression:
        case ast.Constant(str(code)):
            return {code}
        case ast.IfExp(_, first, second):
            return literals(first) | literals(second)
    return set()


def test_every_log_call_passes_a_literal_code_or_forwards_one(calls) -> None:
    for location, call in calls:
        if LOG_FUNCTION.search(ast.unparse(call.func)):
            code = code_argument(call)
            assert code is not None, f'{location}: pass code="..."'
            assert literals(code) or ast.unparse(code) == "code", location


def test_page_lists_exactly_the_codes_in_the_source(calls) -> None:
    codes = {code for _, call in calls for code in literals(code_argument(call))}
    assert codes == documented_codes()
