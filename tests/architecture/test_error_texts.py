"""Code branches on the class of an error. Only ``paxos.error_texts`` looks into its text."""

from __future__ import annotations

import ast
import re

import pytest

from tests.architecture.sources import Source, functions, load, snippet

ERROR_TEXT = re.compile(
    r"str\((\w+_)?(e|error|failure|refusal|denial)\)|str\(getattr\(\w+, 'reason'.*"
    r"|(\w+\.)*(reason|why)|error|\w+\['error'\]"
)
"""The expressions that hold the text of an error, by this project's naming conventions."""

TEXT_OPERAND = re.compile(r"""f?['"].+|(\w+\.)*_?[A-Z][A-Z_]+|\(f?['"].*""")

EXEMPT = {
    # Another library's errors have no class of their own.
    "paxos.archive.s3": 8,
    "paxos.input.toml_document": 1,
    "statemachines.typed.values.nesting": 1,
    "transports.tls.session": 1,
    # The core imports nothing from above it.
    "paxos.core.client.events": 1,
    "paxos.core.client.protocol": 2,
    # Replicated rules, which must never change with the parser.
    "statemachines.task_log.transitions": 1,
    "statemachines.typed.requests.marks": 1,
    # The ``decode_failure`` of a built-in machine, whose public classes the parser cannot import.
    "statemachines.edge_config.kv.calls": 6,
    "statemachines.edge_config.responses": 1,
    # These only reword, redact or extend a message.
    "paxos.client.client": 1,
    "paxos.client.grant_advice": 1,
    "paxos.client.reachability": 1,
    "paxos.fleet.validating_store": 1,
    "paxos.runtime.reporting.redaction": 1,
    "statemachines.edge_config.request_formats": 1,
    "transports.tcp": 1,
    # ``ResultTooLarge.applied``, which the public constructor derives from the reason.
    "paxos.errors": 1,
    # Stored records, not errors: a rollout's last step, and a truncated outcome.
    "paxos.cli.fleet.rollout": 1,
    "paxos.edge.sender": 1,
    "paxos.fleet.rollout_plan": 1,
}
"""How often a module may look into a text. These numbers can only fall."""

OLD_RULES = "paxos.upgrade."
"""They are frozen, and so are the texts that they look into."""


def find_text_branches(source: Source) -> list[str]:
    """Return the comparisons and pattern matches of an error's text."""
    found = {}
    for scope in (source.tree, *functions(source.tree)):
        aliases = set() if scope is source.tree else _find_aliases(scope)
        for node in ast.walk(scope):
            texts = map(ast.unparse, _inspected_texts(node))
            if any(each in aliases or ERROR_TEXT.fullmatch(each) for each in texts):
                advice = f"`{ast.unparse(node)}`: add a class to paxos.error_texts instead"
                found[node] = source.offence(node, advice)
    return list(found.values())


def _find_aliases(function: ast.AST) -> set[str]:
    return {
        ast.unparse(node.targets[0])
        for node in ast.walk(function)
        if isinstance(node, ast.Assign) and isinstance(node.value, ast.Call | ast.Attribute)
        if ERROR_TEXT.fullmatch(ast.unparse(node.value))
    }


def _inspected_texts(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.Call(func=ast.Attribute(value=text, attr="startswith" | "endswith")):
            return [text]
        case ast.Call(func=ast.Attribute(attr="match" | "fullmatch" | "search"), args=arguments):
            return arguments
        case ast.Compare(left=left, ops=[operator], comparators=[right]):
            if isinstance(operator, ast.In | ast.NotIn) and TEXT_OPERAND.fullmatch(
                ast.unparse(left)
            ):
                return [right]
            return [left] if TEXT_OPERAND.fullmatch(ast.unparse(right)) else []
        case _:
            return []


@pytest.mark.slow
def test_only_the_parser_branches_on_the_text_of_an_error() -> None:
    found = {
        source.module: violations
        for source in load("paxos", "statemachines", "transports")
        if not source.module.startswith(OLD_RULES) and (violations := find_text_branches(source))
    }
    counts = {module: len(violations) for module, violations in found.items()}
    assert counts == EXEMPT, [found[each] for each in found if counts[each] != EXEMPT.get(each)]


@pytest.mark.parametrize(
    "text",
    [
        '"quota" in str(error)',
        "PREFIX not in denial.reason",
        "str(failure).startswith(PREFIX)",
        "reason.endswith('x')",
        "str(failure) == fmt.UNKNOWN_COMMAND_ERROR",
        "str(failure) not in (f'task {name} is done', 'x')",
        "re.fullmatch('task (.*)', str(failure))",
        "def f(error):\n text = str(error)\n return text.startswith('x')",
        "PATTERN.search(outcome.reason)",
    ],
)
def test_branch_on_a_text_is_flagged(text: str) -> None:
    assert len(find_text_branches(snippet(text))) == 1


def test_branch_on_a_class_is_not_flagged() -> None:
    assert not find_text_branches(snippet("isinstance(parse_failure(error), QuotaExceeded)"))
