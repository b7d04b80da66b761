"""Import boundaries of the core, the state machines and the simulator.

The core has no clock, socket, disk or randomness, so runs are exactly reproducible. State machines
must give the same result on every replica. The simulator runs production code without waiting for
real time or I/O.
"""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from tests.architecture.import_scanner import imports
from tests.architecture.sources import PRODUCT, Source, load_below, snippet

NONDETERMINISTIC_MODULES = frozenset(
    {"asyncio", "datetime", "secrets", "socket", "ssl", "threading", "time", "trio", "uuid"}
)


@dataclass(frozen=True)
class ImportBoundary:
    """What the modules of one package may import.

    Attributes:
        inside: The package that the boundary applies to.
        ours: Modules of this project, each with everything below it.
        others: Standard library and third-party modules, or None to allow all.
        refused: Modules that are always forbidden.
        value_types: Classes that may be imported by name from a refused module.
        apart: Modules of the package that are exempt.
    """

    inside: str
    ours: tuple[str, ...]
    others: frozenset[str] | None = None
    refused: frozenset[str] = frozenset()
    value_types: tuple[str, ...] = ()
    apart: tuple[str, ...] = ()


BOUNDARIES = (
    ImportBoundary(
        "paxos.core",
        ours=("paxos.core",),
        others=frozenset(
            {
                "__future__",
                "array",
                "bisect",
                "collections",
                "ctypes",  # the recursion counter of the current thread
                "copy",
                "dataclasses",
                "enum",
                "functools",
                "hashlib",
                "heapq",
                "itertools",
                "math",
                "msgspec",  # its structs
                "opcode",  # whether an exception comes from a signal
                "operator",
                "re",
                "struct",
                "sys",  # how deep a command may recurse: only the interpreter knows
                "types",
                "typing",
                "zlib",
            }
        ),
        # ``Stamp`` derives these from the log. test_determinism.py rejects clocks and randomness.
        value_types=(
            *(f"datetime.{name}" for name in ("UTC", "datetime", "timedelta")),
            *("random.Random", "uuid.UUID"),
            "_thread.get_ident",  # logs name the command that a thread is running
        ),
    ),
    ImportBoundary(
        "statemachines",
        ours=(
            # One msgpack packer per thread. Its output does not depend on the thread.
            "paxos.codec.packer",
            "paxos.core.config.FEATURE",
            "paxos.core.config.FEATURE_MIN",
            "paxos.core.config.FEATURE_SCHEMA_GUARDS",
            "paxos.core.config.FEATURE_TASK_LIFECYCLE",
            "paxos.core.errors",
            "paxos.core.serving.recursion",  # deep values convert alike at any stack depth
            "paxos.core.serving.results.describe_failure",  # a mark keeps the text of a reply
            "paxos.core.state_machine",
            "paxos.core.client.urgency",
            "paxos.error_texts",
            "paxos.errors",  # recipes tell a request that timed out from one that was rejected
            "paxos.input",
            "statemachines",
        ),
        refused=NONDETERMINISTIC_MODULES | {"multiprocessing", "os", "random"},
        # Typed machines serialize these. test_determinism.py rejects calls that read a clock.
        value_types=(
            *(f"datetime.{name}" for name in ("date", "datetime", "time", "timedelta", "timezone")),
            *("datetime.UTC", "datetime.tzinfo"),
            "uuid.UUID",
            # Several nodes and background queries may share a process. None starts a thread here.
            *("threading.local", "threading.RLock"),
        ),
        # Workers are clients of the task log and do not run on replicas.
        apart=("statemachines.worker",),
    ),
    ImportBoundary(
        "jepsen_like.sim",
        ours=(
            "jepsen_like",
            "paxos.codec",
            "paxos.core",
            "paxos.input",
            "paxos.storage",
            "paxos.testing.disk",
            "paxos.upgrade",
            # Simulated links must carry the real fragments.
            "paxos.net.fragments",
            # The simulated log must use the real group commit and free-space checks.
            "paxos.runtime.disk.log_writer",
            "statemachines",
        ),
        refused=NONDETERMINISTIC_MODULES,
    ),
)


def import_violations(source: Source, line: ImportBoundary) -> list[str]:
    """Return the runtime imports of ``source`` that cross the boundary."""
    return [
        source.offence(each.node, f"{source.module} may not import {each.name}")
        for each in imports(source.tree)
        if not each.typing_only and not may_import(each.name, line)
    ]


def may_import(name: str, line: ImportBoundary) -> bool:
    """Whether a module inside the boundary may import ``name``."""
    top = name.partition(".")[0]
    if top in PRODUCT:
        return any(f"{name}.".startswith(f"{each}.") for each in line.ours)
    if name in line.value_types:
        return True
    return top not in line.refused and (line.others is None or top in line.others)


@pytest.mark.parametrize("line", BOUNDARIES, ids=lambda line: line.inside)
def test_package_imports_only_allowed_modules(line: ImportBoundary) -> None:
    sources = [each for each in load_below(line.inside) if not each.module.startswith(line.apart)]
    assert len(sources) > 5
    assert [text for source in sources for text in import_violations(source, line)] == []


@pytest.mark.parametrize(
    ("inside", "text"),
    [
        ("paxos.core", "import time"),
        ("paxos.core", "def f():\n    import random"),
        ("paxos.core", "import msgpack"),
        ("paxos.core", "from paxos import codec"),
        ("statemachines", "from paxos.core.consensus.ballot import Ballot"),
        ("statemachines", "import time"),
        ("statemachines", "import datetime"),
        ("statemachines", "from uuid import uuid4"),
        ("jepsen_like.sim", "import trio"),
        ("jepsen_like.sim", "from paxos.runtime.node import Node"),
    ],
)
def test_forbidden_import_is_flagged(inside: str, text: str) -> None:
    (line,) = (each for each in BOUNDARIES if each.inside == inside)
    assert len(import_violations(snippet(text), line)) == 1
