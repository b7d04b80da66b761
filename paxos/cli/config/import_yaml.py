"""YAML parsing with JSON's scalar types.

PyYAML parses the structure, and this module resolves plain scalars. Only numbers (with their digits
preserved), true, false and null are converted; everything else is a string. So 1.10 keeps its zero,
and 22:22 and "no" stay strings, unlike in YAML 1.1. Duplicate keys are rejected, and alias
expansion is limited to ``VALUES_MAX`` values.
"""

from __future__ import annotations

import re
from typing import Any, Final

import yaml

from paxos.input.json_document import written_number
from paxos.input.text import InputInvalid

VALUES_MAX: Final = 5_000_000
"""Maximum number of values in a document after aliases are expanded."""

_WHOLE = re.compile(r"-?(0|[1-9][0-9]{0,999})").fullmatch
_FRACTION = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?").fullmatch
_WORDS = {"true": True, "false": False, "null": None, "~": None, "": None}
_MERGE = "<<"


def parse_yaml(text: str) -> list[Any]:
    """Return the YAML documents in ``text``.

    Raises:
        InputInvalid: The text is not YAML, or a mapping key is a duplicate or not a scalar.
    """
    loader = yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader
    try:
        nodes = list(yaml.compose_all(text, loader))
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        reason = f"not YAML: {error.problem or error.context}"
        raise InputInvalid(reason, mark and mark.line + 1, mark and mark.column + 1) from None
    except yaml.YAMLError as error:
        raise InputInvalid(f"not YAML: {error}") from None
    except RecursionError:
        raise InputInvalid("the document is nested too deeply") from None
    return [_Reader().value(node) for node in nodes if node is not None]


class _Reader:
    """Converts the nodes of one YAML document to Python values."""

    def __init__(self) -> None:
        self._count = 0
        self._around: list[yaml.Node] = []

    def value(self, node: yaml.Node) -> Any:
        self._count += 1
        if self._count > VALUES_MAX:
            raise InputInvalid(f"its aliases expand to more than {VALUES_MAX} values")
        if isinstance(node, yaml.ScalarNode):
            return _word(node)
        if any(node is each for each in self._around):
            raise _at(node, "an alias refers to a node that contains it")
        self._around.append(node)
        try:
            if isinstance(node, yaml.SequenceNode):
                return [self.value(inner) for inner in node.value]
            assert isinstance(node, yaml.MappingNode)
            return self._members(node)
        finally:
            self._around.pop()

    def _members(self, node: yaml.MappingNode) -> dict[str, Any]:
        members: dict[str, Any] = {}
        merged: dict[str, Any] = {}
        for name, inner in node.value:
            if not isinstance(name, yaml.ScalarNode):
                raise _at(name, "a mapping key must be a scalar")
            if name.value == _MERGE and not name.style:
                given = self.value(inner)
                for each in given if isinstance(given, list) else [given]:
                    if not isinstance(each, dict):
                        raise _at(inner, "<< can only merge mappings")
                    merged = each | merged  # the first mapping takes precedence
                continue
            if name.value in members:
                raise _at(name, f"duplicate key {name.value}; remove one")
            members[name.value] = self.value(inner)
        return merged | members


def _word(node: yaml.ScalarNode) -> Any:
    text: str = node.value
    if node.tag == "tag:yaml.org,2002:binary":
        return {"$base64": "".join(text.split())}
    if node.style:
        return text  # a quoted or block scalar
    if _WHOLE(text):
        # PyYAML tags these as numbers unless they have an explicit "!!str" tag.
        return text if node.tag == "tag:yaml.org,2002:str" else int(text)
    if _FRACTION(text):
        return written_number(text)
    word = text.lower() if text in (text.lower(), text.upper(), text.capitalize()) else text
    return _WORDS.get(word, text)


def _at(node: yaml.Node, reason: str) -> InputInvalid:
    return InputInvalid(reason, node.start_mark.line + 1, node.start_mark.column + 1)
