"""Cross-process determinism check, with different hash seeds, locales, time zones and clocks.

Real replicas run in separate processes on separate machines, so a state machine must not depend on
its environment. Two subprocesses with different environments run the same commands, and their
results are compared. The subprocesses are reused for the whole test session. An example therefore
costs only one request to each, and differences are found and shrunk like any other failure.
"""

from __future__ import annotations

import atexit
import functools
import inspect
import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from jepsen_like.harness import properties
from jepsen_like.harness.properties import Asked, Broken, beside, display
from paxos.core.errors import PaxosError

_END_S = 5.0
"""How long to wait for a subprocess to exit after its input is closed."""
_LATER_S = 123_456_789.0
"""The clock offset of the second subprocess, chosen so that year, weekday and hour all differ."""


class CannotLoadElsewhere(PaxosError):
    """A subprocess cannot create the state machine. The message gives the cause and the fix."""


class ProcessEnded(CannotLoadElsewhere):
    """The subprocess exited while it was running the commands."""


@dataclass(frozen=True, slots=True)
class Place:
    """The environment of a subprocess.

    Attributes:
        differs: How it differs from the baseline, for failure reports.
        environment: The environment variables to set.
        clock_s: The clock offset, in seconds.
    """

    differs: str
    environment: Mapping[str, str] = field(default_factory=dict)
    clock_s: float = 0.0


_HERE = {"PYTHONHASHSEED": "1", "TZ": "UTC", "LC_ALL": "C", "LANG": "C"}
_TZ = {"TZ": "Pacific/Kiritimati"}
_LOCALE = {"LC_ALL": "C.UTF-8", "LANG": "C.UTF-8"}
HOME = Place("nothing", _HERE)
AWAY = Place("everything", {**_HERE, "PYTHONHASHSEED": "2", **_TZ, **_LOCALE}, _LATER_S)
SUSPECTS = (
    Place("no setting (does it use random numbers, the time or id()?)", _HERE),
    Place("PYTHONHASHSEED (does it use set order or hash()?)", {**_HERE, "PYTHONHASHSEED": "2"}),
    Place("the clock", _HERE, _LATER_S),
    Place("the time zone", {**_HERE, **_TZ}),
    Place("the locale", {**_HERE, **_LOCALE}),
)


@dataclass(frozen=True, slots=True)
class Address:
    """The import location of a state machine factory.

    If ``old_version`` is not 0, the migration from that version is checked as well.
    """

    module: str
    path: str
    attribute: str
    old_version: int = 0


def address_of(factory: Callable[[], object]) -> Address:
    """Return the location from which a subprocess can import ``factory``.

    Raises:
        CannotLoadElsewhere: The factory is not importable by name.
    """
    module = getattr(factory, "__module__", None)
    attribute = getattr(factory, "__qualname__", "<locals>")
    try:
        path = inspect.getfile(sys.modules[module or ""])
    except (KeyError, TypeError):
        path = ""
    if not path or "<" in attribute:
        raise CannotLoadElsewhere(
            f"{factory!r} cannot be imported in another process; define it at module level,"
            " or pass elsewhere=False to cluster_test to skip the cross-process check"
        )
    return Address(module or "", path, attribute)


class Process:
    """A subprocess that runs commands on a state machine."""

    def __init__(self, place: Place) -> None:
        self.place = place
        path = os.pathsep.join(entry or os.getcwd() for entry in sys.path)
        self._child = subprocess.Popen(
            [sys.executable, "-m", "jepsen_like.harness.cross_process_main", str(place.clock_s)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={**os.environ, **place.environment, "PYTHONPATH": path},
        )

    def ask(self, line: bytes) -> None:
        """Send a request. Call ``answer`` to get the response."""
        assert self._child.stdin is not None
        try:
            self._child.stdin.write(line)
            self._child.stdin.flush()
        except BrokenPipeError:
            self._died()

    def answer(self) -> list[bytes]:
        """Read the response: the results, the snapshot, and the snapshot after an upgrade.

        Raises:
            CannotLoadElsewhere: The subprocess could not run the commands.
        """
        assert self._child.stdout is not None
        line = self._child.stdout.readline()
        if not line:
            self._died()
        reply: dict[str, Any] = json.loads(line)
        if "error" in reply:
            raise CannotLoadElsewhere(
                f"another process cannot run the state machine: {reply['error']}; make it"
                " importable in a subprocess, or pass elsewhere=False to cluster_test"
            )
        return [text.encode("latin-1") for text in reply["texts"]]

    def _died(self) -> None:
        status = self._child.wait()
        raise ProcessEnded(f"the process that ran the commands exited with status {status}")

    def close(self) -> None:
        """Stop the subprocess."""
        for pipe in (self._child.stdin, self._child.stdout):
            if pipe is not None:
                try:
                    pipe.close()
                except BrokenPipeError:
                    pass  # the subprocess has already exited
        try:
            self._child.wait(_END_S)
        except subprocess.TimeoutExpired:  # the user's code hangs
            self._child.kill()
            self._child.wait()


@functools.cache
def _pair() -> tuple[Process, Process]:
    pair = Process(HOME), Process(AWAY)
    for process in pair:
        atexit.register(process.close)
    return pair


def check_everywhere(
    address: Address, commands: Sequence[bytes], queries: Sequence[bytes] = ()
) -> None:
    """Check that the commands and queries give the same results in two different processes.

    Raises:
        Broken: The results or the final snapshots differ.
        CannotLoadElsewhere: A subprocess cannot run the state machine.
    """
    line = _request(address, commands, queries)
    home, away = _run_pair(line)
    where = _first_difference(home, away)
    if where is not None:
        text = _describe(where, commands, queries, home[where], away[where])
        raise Broken(properties.SAME_EVERYWHERE, text)


def blame(address: Address, commands: Sequence[bytes], queries: Sequence[bytes] = ()) -> str:
    """Return a description of the environment setting that changes the results.

    This starts one subprocess per candidate setting, so call it only after a failure was found.
    """
    line = _request(address, commands, queries)
    home = _run_pair(line)[0]
    for place in SUSPECTS:
        process = Process(place)
        try:
            other = _run([process], line)[0]
        finally:
            process.close()
        if _first_difference(home, other) is not None:
            return place.differs
    return "more than one of hash seed, clock, time zone and locale"


def _request(address: Address, commands: Sequence[bytes], queries: Sequence[bytes]) -> bytes:
    request = {
        "module": address.module,
        "path": address.path,
        "attribute": address.attribute,
        "old_version": address.old_version,
        "commands": [command.decode("latin-1") for command in commands],
        "queries": [query.decode("latin-1") for query in queries],
    }
    return json.dumps(request).encode() + b"\n"


def _run_pair(line: bytes) -> list[list[bytes]]:
    try:
        return _run(_pair(), line)
    except BaseException as error:
        if type(error) is not CannotLoadElsewhere:
            # A subprocess exited or was interrupted mid-request; start a new pair next time.
            for process in _pair():
                process.close()
            _pair.cache_clear()
        raise


def _run(processes: Sequence[Process], line: bytes) -> list[list[bytes]]:
    for process in processes:
        process.ask(line)
    answers: list[list[bytes]] = []
    failure: CannotLoadElsewhere | None = None
    for process in processes:  # read every response, or the next request would receive it
        try:
            answers.append(process.answer())
        except CannotLoadElsewhere as error:
            failure = error
    if failure is not None:
        raise failure
    return answers


def _first_difference(home: Sequence[bytes], away: Sequence[bytes]) -> int | None:
    pairs = zip(home, away, strict=True)
    return next((index for index, (one, other) in enumerate(pairs) if one != other), None)


def _describe(
    where: int, commands: Sequence[bytes], queries: Sequence[bytes], home: bytes, away: bytes
) -> str:
    if where < len(commands):
        request = commands[where]
        what = f"command {where + 1}, {Asked(request)},"
    elif where < len(commands) + len(queries):
        request = queries[where - len(commands)]
        what = f"the query {Asked(request)}"
    else:
        when = "" if where == len(commands) + len(queries) else " after the migration"
        one_state, other_state = beside(home, away)
        return f"the snapshot{when} is {one_state} in one process and {other_state} in another"
    one, other = display().outcome(request, home), display().outcome(request, away)
    return f"{what} gives {one} in one process and {other} in another"
