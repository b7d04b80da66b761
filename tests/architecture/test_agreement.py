"""The safety-critical consensus modules can be understood without the rest of the core.

The agreement module and its transitive imports do not depend on leader election, state machines,
clients or snapshot creation.
"""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from tests.architecture.import_scanner import imports
from tests.architecture.sources import Source, load_below, snippet

AGREEMENT = "paxos.core.consensus.agreement"
FORBIDDEN_MODULES = frozenset(
    {
        "administration",
        "barrier",
        "catch_up",
        "client",
        "client_connections",
        "coordinator",
        "elector",
        "executor",
        "replica",
        "serving",
        "snapshots",
    }
)


def transitive_imports(module: str, sources: Iterable[Source]) -> set[str]:
    """Return the names of all modules that ``module`` imports, itself or through others."""
    by_name = {source.module: source for source in sources}
    needed: set[str] = set()
    waiting = [module]
    while waiting:
        name = waiting.pop()
        if name not in needed:
            needed.add(name)
            each = (found.name for found in imports(by_name[name].tree))
            waiting += [known for text in each for known in by_name if is_in(text, known)]
    return {name.rpartition(".")[2] for name in needed}


def is_in(imported: str, module: str) -> bool:
    """Whether the import of ``imported`` is one of ``module``, or of something in it."""
    return imported == module or imported.startswith(f"{module}.")


@pytest.mark.slow
@pytest.mark.gate
def test_safety_modules_do_not_import_election_or_serving_modules() -> None:
    needed = transitive_imports(AGREEMENT, load_below("paxos.core"))
    assert {"acceptor", "learner", "proposer", "config", "records"} <= needed
    assert needed & FORBIDDEN_MODULES == set()


def test_forbidden_import_list_contains_only_existing_modules() -> None:
    names = {source.module.rpartition(".")[2] for source in load_below("paxos.core")}
    assert names >= FORBIDDEN_MODULES


def test_transitive_import_of_a_forbidden_module_is_detected() -> None:
    sources = [
        snippet("from paxos.core.consensus.value import Value", AGREEMENT),
        snippet("from paxos.core.consensus import elector", "paxos.core.consensus.value"),
        snippet("", "paxos.core.consensus.elector"),
    ]
    assert transitive_imports(AGREEMENT, sources) & FORBIDDEN_MODULES == {"elector"}
