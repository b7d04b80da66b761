"""Every message that docs/operate/troubleshooting.md quotes still occurs in the source.

A quotation is a code span in the first column of a table. Its ``...`` matches any text, such as
the fields of an f-string. The rest must be in one string, in that order.
"""

import ast
import re
from collections.abc import Iterator

from tests.docs.pages import ROOT

PACKAGES = ("paxos", "statemachines", "transports")


def quoted_messages(page: str) -> list[str]:
    first_column = "\n".join(re.findall(r"^\| (`[^|]+`) \|[^|\n]+\|[^|\n]+\|$", page, re.MULTILINE))
    return re.findall(r"`([^`]+)`", first_column)


def strings_in(node: ast.AST) -> Iterator[str]:
    """Yield the string literals below ``node``, without docstrings, which no user sees."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    if isinstance(node, ast.JoinedStr):
        parts = (part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
        yield "".join(map(str, parts))
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from strings_in(child)


def missing_messages(page: str, sources: list[str]) -> list[str]:
    strings = [text for source in sources for text in strings_in(ast.parse(source))]
    lines = "\n".join(text.replace("\n", " ") for text in strings)
    return [
        message
        for message in quoted_messages(page)
        if not re.search(".*".join(map(re.escape, message.split("..."))), lines)
    ]


def test_every_quoted_message_occurs_in_the_source() -> None:
    page = (ROOT / "docs/operate/troubleshooting.md").read_text(encoding="utf-8")
    files = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    assert "is catching up with the leader" in quoted_messages(page)
    assert missing_messages(page, [path.read_text(encoding="utf-8") for path in files]) == []


def test_message_that_was_reworded_or_is_only_a_docstring_is_detected() -> None:
    source = '"""the disk is full"""\nfail(f"node {node} is" " down", "for good")'
    page = (
        "| `node ... is down`, `node ... is up` | cause | `fix` |\n"
        "| `the disk is full` | cause | fix |\n"
        "| `is down ... for good` | cause | fix |\n"
    )
    assert missing_messages(page, [source]) == [
        "node ... is up",
        "the disk is full",
        "is down ... for good",
    ]
