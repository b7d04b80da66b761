"""A Sphinx extension that generates the API reference from ``public-names.toml``."""

from __future__ import annotations

import ast
import inspect
import re
from types import UnionType

from docutils.statemachine import StringList
from sphinx import addnodes
from sphinx.domains.python import PythonDomain
from sphinx.ext.napoleon import Config, GoogleDocstring
from sphinx.pycode import ModuleAnalyzer
from sphinx.util import logging
from sphinx.util.docutils import SphinxDirective

import paxos
from docs import public_names
from docs.public_names import is_ours, status_of
from paxos.embedding import interface

DEFAULT_CHARS_MAX = 40
"""A longer default value is shown as ``...``."""


class Supported(SphinxDirective):
    """``.. supported:: SECTION`` documents the names under ``supported.SECTION`` in the list."""

    required_arguments = 1

    def run(self):
        self.env.note_dependency(str(public_names.PATH))
        entries = [each for each in public_names.entries() if each.section == self.arguments[0]]
        lines = [line for entry in entries for line in (*autodoc_lines(entry), "")]
        return self.parse_text_to_nodes(StringList(lines, source=public_names.PATH.name))


def autodoc_lines(entry):
    """Yield the autodoc directive for a name of a module."""
    value = getattr(entry.owner, entry.name)
    name = f"{entry.module}::{entry.name}"
    yield f".. currentmodule:: {entry.module}"
    if inspect.ismodule(value):
        yield f".. automodule:: {entry.module}.{entry.name}"
    elif is_ours(value):
        yield f".. auto{'exception' if issubclass(value, Exception) else 'class'}:: {name}"
        if issubclass(value, Exception):
            yield "   :show-inheritance:"
        if members := documented_members(value):
            yield f"   :members: {', '.join(members)}"
    elif inspect.isfunction(value):
        yield f".. autofunction:: {name}"
    else:
        yield f".. autodata:: {name}"
        if len(repr(value)) > DEFAULT_CHARS_MAX:
            yield "   :no-value:"


def documented_members(cls):
    """Return the supported members, except the fields that only the class's docstring describes."""
    with_docstring = {
        name
        for base in filter(is_ours, cls.__mro__)
        for owner, name in ModuleAnalyzer.for_module(base.__module__).find_attr_docs()
        if owner == base.__name__
    }
    tuple_fields = getattr(cls, "_fields", ()) if issubclass(cls, tuple) else ()
    return [
        name
        for name in public_names.visible_names(cls)
        if is_supported(cls, name) and name not in tuple_fields
        if name in with_docstring or hasattr(cls, name)
    ]


def is_supported(cls, name):
    return status_of(cls, name) == "supported"


def convert_docstring(app, what, name, value, options, lines):
    """Convert a docstring in Google style, without the attributes that are not supported."""
    text = "\n".join(lines)
    if what == "data" and isinstance(value, UnionType):
        links = (f":class:`~{each.__module__}.{each.__name__}`" for each in value.__args__)
        text = f"One of {', '.join(links)}."
    elif what == "data" and text.strip() == inspect.getdoc(tuple):
        text = f"``{value}``"  # autodoc does not find the docstring of a re-exported constant
    # Napoleon would take a hanging indent for a definition list, and a colon for the end of a type.
    result = re.compile(r"^(Returns|Yields):((\n +.+)+)", re.MULTILINE)
    text = result.sub(lambda section: f":{section[1]}: {' '.join(section[2].split())}", text)
    # Convert everything like a function, because an attribute's text before a colon is no type.
    text = str(GoogleDocstring(text, Config(napoleon_use_ivar=True), what="function"))
    if is_ours(value):
        fields = re.compile(r"^:ivar (\w+):.*(\n +.*)*", re.MULTILINE)
        text = fields.sub(lambda field: field[0] if is_supported(value, field[1]) else "", text)
    lines[:] = text.splitlines()


def adjust_signature(app, what, name, value, options, arguments, returns):
    """Hide the constructors that users do not call, and show what a context manager returns."""
    if is_ours(value) and arguments:
        if getattr(value, "_is_protocol", False) or status_of(value, "__init__"):
            return "", None
    elif hasattr(value, "__wrapped__") and inspect.isasyncgenfunction(inspect.unwrap(value)):
        return arguments, re.sub(r"^[\w.~]*AsyncIterator", "AsyncContextManager", returns)
    return None


class ValidSignature:
    """Makes autodoc's signatures valid Python, because Sphinx prints any other as raw text.

    This is a mixin for the directives, because autodoc's event does not cover overloads.
    """

    def handle_signature(self, text, node):
        text = re.sub(r"<\w([^<>]|<\w+>)*>", "...", text)  # a default such as ``<function dial>``
        text = re.sub(r"\*(args|kwargs): (~typing\.)?~P\b", r"*\1: P.\1", text)
        if "(" in text:
            name, _, rest = text.partition("(")
            source = f"def f({rest}: ..."
            arguments = ast.parse(source).body[0].args
            for default in filter(None, arguments.defaults + arguments.kw_defaults):
                if len(value := ast.get_source_segment(source, default)) > DEFAULT_CHARS_MAX:
                    rest = rest.replace(value, "...")
            text = f"{name}({rest}"
        return super().handle_signature(text, node)


def warn_about_raw_signatures(app, doctree):
    for signature in doctree.findall(addnodes.desc_signature):
        if "~" in (text := signature.astext()):
            logging.getLogger(__name__).warning("cannot parse %s", text, location=signature)


def link_to_reference(app, page, source):
    """Redirect the links that lead to a name's source in the repository to its entry."""
    source[0] = public_names.LINK.sub(r"](#\g<name>)", source[0])


def setup(app):
    # At run time, this is the trio class. Readers get the interface, as type checkers do.
    paxos.Node = interface.Node
    app.add_directive("supported", Supported)
    for kind in ("class", "exception", "function", "method"):
        directive = type(kind, (ValidSignature, PythonDomain.directives[kind]), {})
        app.add_directive_to_domain("py", kind, directive, override=True)
    app.connect("source-read", link_to_reference)
    app.connect("autodoc-process-signature", adjust_signature)
    app.connect("autodoc-process-docstring", convert_docstring)
    app.connect("doctree-read", warn_about_raw_signatures)
