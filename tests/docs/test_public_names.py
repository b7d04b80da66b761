"""The list of public names agrees with the code, the reference and the manual."""

from __future__ import annotations

import inspect
import re
from collections import Counter
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

import pytest

import paxos
from docs import public_names
from docs.public_names import PUBLIC, entries, is_ours, status_of, visible_names
from paxos.embedding import interface
from tests.docs.pages import ROOT, pages

LIST = public_names.PATH.relative_to(ROOT)


def exists(owner, name):
    """An attribute of instances exists if the class declares or assigns it."""
    return hasattr(owner, name) or (is_ours(owner) and name in visible_names(owner))


def split(path):
    """Return the module or class that has a name, and the name's last part."""
    owner, name = re.fullmatch(r"(.*)[.:](\w+)", path).groups()
    return resolve_name(owner), name


def unlisted_names():
    owners = {f"{each.module}:": import_module(each.module) for each in entries()}
    for each in entries():
        if each.section and is_ours(value := getattr(each.owner, each.name)):
            owners[f"{each.path}."] = value
    return [
        prefix + name
        for prefix, owner in owners.items()
        for name in visible_names(owner)
        if status_of(owner, name) is None
    ]


def test_every_name_that_looks_public_is_listed():
    unlisted = unlisted_names()
    assert not unlisted, (
        f"{LIST} lacks {', '.join(unlisted)}. If users need a name, list it as supported. Otherwise"
        " give it a leading underscore, remove it from __all__, or list it as private."
    )


def test_unlisted_export_and_member_are_detected(monkeypatch):
    class Client(paxos.Client):
        __module__ = paxos.Client.__module__

        def helper(self): ...

    before = set(unlisted_names())
    monkeypatch.setattr(paxos, "__all__", [*paxos.__all__, "helper"])
    monkeypatch.setattr(paxos, "Client", Client)
    assert set(unlisted_names()) - before == {"paxos:helper", "paxos:Client.helper"}


def test_every_listed_name_exists_and_is_listed_once():
    gone = [e.path for e in entries() if e.name != "*" and not exists(e.owner, e.name)]
    assert not gone, f"Restore {', '.join(gone)}, or remove them from {LIST}."
    counts = Counter((each.owner, each.name) for each in entries())
    assert [each.path for each in entries() if counts[each.owner, each.name] > 1] == []


def test_paxos_exports_exactly_its_public_names():
    listed = {each.name for each in entries() if each.owner is paxos and each.status in PUBLIC}
    assert listed == set(paxos.__all__)


def test_node_supports_exactly_its_declared_interface():
    supported = {e.name for e in entries() if e.owner is paxos.Node and e.status == "supported"}
    assert supported == set(visible_names(interface.Node))


def test_reference_shows_each_section_of_the_list_once():
    text = "".join(page.read_text("utf-8") for page in (ROOT / "docs/api").glob("*.rst"))
    shown = re.findall(r"^\.\. supported:: (.*)", text, re.MULTILINE)
    assert sorted(shown) == sorted({each.section for each in entries() if each.section})
    assert ".. auto" not in text


def test_manual_and_examples_use_only_supported_names():
    package = f"(?:{'|'.join(public_names.PACKAGES)})"
    used = set()
    for file in [*pages(), *(ROOT / "examples").rglob("*.py")]:
        text = file.read_text("utf-8")
        for module, names in re.findall(rf"from ({package}[\w.]*) import (\([^)]*|[\w, ]+)", text):
            used |= {f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", names)}
        # Only a class or a call, because other dotted words may be file or host names.
        dotted = rf"(?<![\w./-])(?:{package}|typed)(?:\.[a-z_]+)*\.(?:[A-Z]\w+|\w+(?=\())"
        used |= {re.sub("^typed", "paxos.typed", name) for name in re.findall(dotted, text)}
    assert {"paxos.open_node", "paxos.roles.Learner"} <= used
    # A name may be imported from another public module than the one in the reference.
    supported = {(e.name, id(getattr(e.owner, e.name))) for e in entries() if e.section}
    unsupported = [
        path
        for path in sorted(used)
        if not inspect.ismodule(value := resolve_name(path))
        if (split(path)[1], id(value)) not in supported or status_of(*split(path)) not in PUBLIC
    ]
    assert not unsupported, f"Do not teach {', '.join(unsupported)}, or support it in {LIST}."


def test_links_to_the_reference_name_a_supported_entry_and_its_source():
    links = [
        (p, link) for p in pages() for link in public_names.LINK.finditer(p.read_text("utf-8"))
    ]
    assert links
    for page, link in links:
        assert status_of(*split(link["name"])) == "supported", page
        value = interface.Node if link["name"] == "paxos.Node" else resolve_name(link["name"])
        source = Path(inspect.getfile(inspect.unwrap(value)))
        assert (page.parent / link["file"]).resolve() == source.resolve(), page


@pytest.mark.parametrize(
    "line",
    ['supported = "a"', 'private.nodes = "a"', 'Node.public = "a"', 'Node = "a"', "private = []"],
)
def test_invalid_key_in_the_list_is_rejected(line):
    with pytest.raises(ValueError, match=r"in \['paxos'\] is invalid"):
        list(public_names.parse(f"[paxos]\n{line}"))
