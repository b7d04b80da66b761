"""The API reference or ``host_process.md`` lists every process-wide or private interface in use."""

from __future__ import annotations

import ast
import re

import pytest

from tests.architecture.sources import PRODUCT, ROOT, dotted_name, load, snippet

REFERENCE = "docs/api/nodes.rst"
TABLES = "tests/architecture/host_process.md"
INTERFACE_PATTERN = re.compile(
    r"(_?ctypes|dis|opcode|(sys|trio)\._[a-z]\w*|sys\.(set\w+|getrefcount|addaudithook|meta_path)"
    r"|gc\.(set_\w+|disable|freeze|get_refer\w+)|os\.(_exit|register_at_fork|chdir|umask)"
    r"|signal\.signal|atexit\.register|resource\.setrlimit|structlog\.configure"
    r"|logging\.basicConfig)(?=\.|$)"
)


def find_uses(source):
    """Return the listed interfaces that a file names, under any alias."""
    nodes, aliases, names = list(ast.walk(source.tree)), {}, []
    for node in nodes:
        if isinstance(node, ast.Import):
            aliases |= {each.asname or each.name: each.name for each in node.names}
            names += [each.name for each in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{each.name}" for each in node.names]
    for node in nodes:
        match node:
            case ast.Attribute(ast.Name(module), member) | ast.Call(
                ast.Name("getattr"), [ast.Name(module), ast.Constant(member), *_]
            ) if module in aliases:
                names.append(f"{aliases[module]}.{member}")
            case ast.Call(function, [ast.Constant(str(name)), *_]):
                if dotted_name(function).endswith(("import_module", "__import__", "patch")):
                    names.append(name)
    return {found[0] for found in map(INTERFACE_PATTERN.match, names) if found}


def read_rows():
    """Yield the interfaces and the files that each list item or table row names."""
    items = re.findall(r"^- .*(?:\n  .*)*", (ROOT / REFERENCE).read_text(), re.MULTILINE)
    rows = re.findall(r"^\|.*", (ROOT / TABLES).read_text(), re.MULTILINE)
    for entry in items + rows:
        names = re.findall("`+(.+?)`+", entry)
        files = [each for each in names if each.endswith(".py")]
        yield set(filter(INTERFACE_PATTERN.fullmatch, names)), files


def test_page_lists_every_use_and_no_stale_one():
    uses = {source.place: find_uses(source) for source in load(*PRODUCT)}
    unlisted = {(file, name) for file, names in uses.items() for name in names}
    for names, files in read_rows():
        for file in files:
            assert file in uses, f"the listed file {file} is gone"
            assert not names or names & uses[file], f"{file} uses none of {names}"
            unlisted -= {(file, name) for name in names}
    assert sorted(unlisted) == [], (
        f"find a plain way, or give the reason in {REFERENCE} or {TABLES}"
    )


def test_nothing_raises_an_exception_in_another_thread():
    places = [each.place for each in load(*PRODUCT)]
    assert [each for each in places if "SetAsyncExc" in (ROOT / each).read_text()] == []


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("def f():\n    import ctypes.util", "ctypes"),
        ("from ctypes import pythonapi", "ctypes"),
        ("importlib.import_module('ctypes')", "ctypes"),
        ("import sys as s\ns._getframe()", "sys._getframe"),
        ("from sys import _current_frames as frames", "sys._current_frames"),
        ("import sys\ngetattr(sys, '_is_gil_enabled', None)", "sys._is_gil_enabled"),
        ("import sys\nsys.setrecursionlimit(1), sys.__stdout__", "sys.setrecursionlimit"),
    ],
)
def test_use_is_found_however_it_is_spelled(text, name):
    assert find_uses(snippet(text)) == {name}
