"""YAML parsing with JSON's scalar types.

PyYAML parses the syntax, and this module builds the values from its events, without recursion. Of
the plain scalars, only numbers (with their digits preserved), true, false and null are converted;
everything else is a string. So 1.10 keeps its zero, and 22:22 and "no" stay strings, unlike in YAML
1.1. Core tags set the type. Other tags and duplicate keys are rejected.

An alias shares the value of its anchor. Its expanded size is only counted, so an oversized document
is rejected before it uses any memory.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any, Final

import yaml

from paxos.input.json_document import DEPTH_MAX, depth_error, parse_exact_number
from paxos.input.text import MEBIBYTE, TEXT_BYTES_MAX, InputInvalid

VALUES_MAX: Final = 5_000_000
"""Maximum number of values in a file after aliases are expanded."""

_match_integer = re.compile(r"-?(0|[1-9][0-9]{0,999})").fullmatch
_match_float = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?").fullmatch
_match_tagged_int = re.compile(r"([-+]?[0-9]{1,999})|0o[0-7]{1,999}|0x[0-9a-fA-F]{1,999}").fullmatch
_match_tagged_float = re.compile(
    r"(?:\+|(-))?(?=\.?[0-9])([0-9]*)\.?([0-9]*)([eE][-+]?[0-9]+)?"
).fullmatch
_LITERALS = {"true": True, "false": False, "null": None, "~": None, "": None}
_CORE_TAG_PREFIX = "tag:yaml.org,2002:"
_MERGE_KEY = "<<"


def parse_yaml(text: str) -> list[Any]:
    """Return the YAML documents in ``text``, except empty ones.

    Raises:
        InputInvalid: The text is not YAML, cannot be represented in JSON, or is too large.
    """
    loader = yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader
    reader = _DocumentBuilder(len(text))
    try:
        for event in yaml.parse(text, loader):
            reader.read(event)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        reason = (
            "not YAML:"
            f" {(mark and _syntax_error_hint(text, mark.line)) or error.problem or error.context}"
        )
        raise InputInvalid(reason, mark and mark.line + 1, mark and mark.column + 1) from None
    except yaml.YAMLError as error:
        raise InputInvalid(f"not YAML: {error}") from None
    return reader.documents


def _syntax_error_hint(text: str, index: int) -> str:
    """Explain a syntax error on the line with this index, if it comes from an editor or a paste."""
    lines = text.split("\n", index + 1)[: index + 1]
    if lines[-1].lstrip(" ").startswith("\t"):
        return "indent with spaces, not tabs"
    if lines[-1].startswith("```"):
        return "remove the Markdown code fences (```)"
    for number, line in list(enumerate(lines, 1))[-2:]:
        if ":\xa0" in line:
            return f"line {number} has a no-break space after the colon; use a normal space"
    return ""


@dataclass(slots=True)
class _Node:
    """A value, with the size and depth that it has when its aliases are expanded."""

    event: Any
    value: Any
    count: int = 1
    character_count: int = 0
    depth: int = 0
    children: list[_Node] | None = field(default=None, repr=False)
    """The nodes read so far, while a collection is open."""


class _DocumentBuilder:
    """Converts the events of a YAML stream to Python values."""

    def __init__(self, length: int) -> None:
        self.documents: list[Any] = []
        self._open_collections: list[_Node] = []
        self._anchors: dict[str, _Node] = {}
        # The limits grow with the file, so that thousands of entries can share their defaults.
        self._values_max = min(VALUES_MAX, 100_000 + 20 * length)
        self._characters_max = min(TEXT_BYTES_MAX, 16 * MEBIBYTE + 1000 * length)
        self._value_count = self._character_count = 0

    def read(self, event: Any) -> None:
        if isinstance(event, yaml.DocumentStartEvent):
            self._anchors.clear()
        elif isinstance(event, yaml.AliasEvent):
            self._add(self._check_limits(self._resolve_alias(event)))
        elif isinstance(event, yaml.ScalarEvent):
            self._add(
                self._register_node(
                    _Node(event, _parse_scalar(event), character_count=len(event.value))
                )
            )
        elif isinstance(event, yaml.CollectionStartEvent):
            expected_tag = "map" if isinstance(event, yaml.MappingStartEvent) else "seq"
            if event.tag not in (None, "!", _CORE_TAG_PREFIX + expected_tag):
                raise _unsupported_tag_error(event)
            self._open_collections.append(self._register_node(_Node(event, None, children=[])))
        elif isinstance(event, yaml.CollectionEndEvent):
            self._add(_close_collection(self._open_collections.pop()))

    def _register_node(self, node: _Node) -> _Node:
        if node.event.anchor:
            self._anchors[node.event.anchor] = node
        return self._check_limits(node)

    def _resolve_alias(self, event: Any) -> _Node:
        node = self._anchors.get(event.anchor)
        if node is None:
            raise _error_at(
                event, f"the alias *{event.anchor} has no anchor; quote text that starts with *"
            )
        if node.children is not None:
            raise _error_at(event, "an alias refers to a node that contains it")
        return node

    def _check_limits(self, node: _Node) -> _Node:
        self._value_count += node.count
        self._character_count += node.character_count
        if self._value_count > self._values_max:
            raise InputInvalid(f"its aliases expand to more than {self._values_max} values")
        if self._character_count > self._characters_max:
            raise InputInvalid(f"its aliases expand to more than {self._characters_max} characters")
        if len(self._open_collections) + node.depth > DEPTH_MAX:
            raise depth_error()
        return node

    def _add(self, node: _Node) -> None:
        siblings = self._open_collections[-1].children if self._open_collections else None
        if siblings is not None:
            siblings.append(node)
        elif node.value is not None:
            self.documents.append(node.value)


def _close_collection(node: _Node) -> _Node:
    children, node.children = node.children or [], None
    for child in children:
        node.count += child.count
        node.character_count += child.character_count
        node.depth = max(node.depth, child.depth + 1)
    is_mapping = isinstance(node.event, yaml.MappingStartEvent)
    node.value = _build_mapping(children) if is_mapping else [child.value for child in children]
    return node


def _build_mapping(children: list[_Node]) -> dict[str, Any]:
    members: dict[str, Any] = {}
    merged: dict[str, Any] = {}
    for key, inner in zip(children[::2], children[1::2], strict=True):
        name = key.event
        if not isinstance(name, yaml.ScalarEvent):
            raise _error_at(name, "a mapping key must be a scalar")
        if (
            name.value == _MERGE_KEY
            and not name.style
            and name.tag in (None, f"{_CORE_TAG_PREFIX}merge")
        ):
            for each in inner.value if isinstance(inner.value, list) else [inner.value]:
                if not isinstance(each, dict):
                    raise _error_at(name, "<< can only merge mappings")
                for merged_name, value in each.items():
                    merged.setdefault(merged_name, value)  # the first mapping takes precedence
        elif name.value in members:
            raise _error_at(name, f"duplicate key {name.value}; remove one")
        else:
            members[name.value] = inner.value
    return merged | members


def _parse_scalar(event: Any) -> Any:
    text: str = event.value
    if event.tag is None:
        return text if event.style else _parse_plain_scalar(text)
    tag = _short_tag(event.tag)
    if tag in ("!", "!!str", "!!timestamp", "!!merge"):
        return text
    if tag == "!!binary":
        return {"$base64": "".join(text.split())}
    if tag not in ("!!int", "!!float", "!!bool", "!!null"):
        raise _unsupported_tag_error(event)
    if tag == "!!int" and (match := _match_tagged_int(text)):
        return int(text, 10 if match[1] else 0)
    if tag == "!!float" and (match := _match_tagged_float(text)):
        sign, integer, fraction, exponent = match.groups("")
        fraction = f".{fraction or 0}" if fraction or not exponent else ""
        return parse_exact_number(f"{sign}{integer.lstrip('0') or 0}{fraction}{exponent}")
    value = _parse_plain_scalar(text)
    if (tag == "!!bool" and isinstance(value, bool)) or (tag == "!!null" and value is None):
        return value
    raise _error_at(
        event, f"{text[:40]!r} is not a valid {tag} in JSON; correct it, or remove the tag"
    )


def _parse_plain_scalar(text: str) -> Any:
    if _match_integer(text):
        return int(text)
    if _match_float(text):
        return parse_exact_number(text)
    word = text.lower() if text in (text.lower(), text.upper(), text.capitalize()) else text
    return _LITERALS.get(word, text)


def _short_tag(tag: str) -> str:
    return f"!!{tag.removeprefix(_CORE_TAG_PREFIX)}" if tag.startswith(_CORE_TAG_PREFIX) else tag


def _unsupported_tag_error(event: Any) -> InputInvalid:
    return _error_at(
        event,
        f"the tag {_short_tag(event.tag)} is not supported here; write the value that it"
        " stands for, or"
        " put the tag and its text in quotes",
    )


def _error_at(event: Any, reason: str) -> InputInvalid:
    return InputInvalid(reason, event.start_mark.line + 1, event.start_mark.column + 1)
