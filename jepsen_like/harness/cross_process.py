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
from jepsen_like.harness.properties import (
    PropertyViolation,
    RequestText,
    current_formatter,
    diff_snapshots,
)
from paxos.core.errors import PaxosError

_EXIT_TIMEOUT_S = 5.0
"""How long to wait for a subprocess to exit after its input is closed."""
_CLOCK_OFFSET_S = 123_456_789.0
"""The clock offset of the second subprocess, chosen so that year, weekday and hour all differ."""


class SubprocessLoadError(PaxosError):
    """A subprocess cannot create the state machine. The message gives the cause and the fix."""


class SubprocessExited(SubprocessLoadError):
    """The subprocess exited while it was running the commands."""


@dataclass(frozen=True, slots=True)
class ProcessSettings:
    """The environment of a subprocess.

    Attributes:
        difference: How it differs from the baseline, for failure reports.
        environment: The environment variables to set.
        clock_offset_s: The clock offset, in seconds.
    """

    difference: str
    environment: Mapping[str, str] = field(default_factory=dict)
    clock_offset_s: float = 0.0


_BASE_ENV = {"PYTHONHASHSEED": "1", "TZ": "UTC", "LC_ALL": "C", "LANG": "C"}
_TIME_ZONE_ENV = {"TZ": "Pacific/Kiritimati"}
_LOCALE_ENV = {"LC_ALL": "C.UTF-8", "LANG": "C.UTF-8"}
BASELINE_SETTINGS = ProcessSettings("nothing", _BASE_ENV)
VARIANT_SETTINGS = ProcessSettings(
    "everything",
    {**_BASE_ENV, "PYTHONHASHSEED": "2", **_TIME_ZONE_ENV, **_LOCALE_ENV},
    _CLOCK_OFFSET_S,
)
SINGLE_CHANGE_SETTINGS = (
    ProcessSettings("no setting (does it use random numbers, the time or id()?)", _BASE_ENV),
    ProcessSettings(
        "PYTHONHASHSEED (does it use set order or hash()?)", {**_BASE_ENV, "PYTHONHASHSEED": "2"}
    ),
    ProcessSettings("the clock", _BASE_ENV, _CLOCK_OFFSET_S),
    ProcessSettings("the time zone", {**_BASE_ENV, **_TIME_ZONE_ENV}),
    ProcessSettings("the locale", {**_BASE_ENV, **_LOCALE_ENV}),
)


@dataclass(frozen=True, slots=True)
class FactoryLocation:
    """The import location of a state machine factory.

    If ``old_version`` is not 0, the migration from that version is checked as well.
    """

    module: str
    path: str
    attribute: str
    old_version: int = 0


def locate_factory(factory: Callable[[], object]) -> FactoryLocation:
    """Return the location from which a subprocess can import ``factory``.

    Raises:
        SubprocessLoadError: The factory is not importable by name.
    """
    module = getattr(factory, "__module__", None)
    attribute = getattr(factory, "__qualname__", "<locals>")
    try:
        path = inspect.getfile(sys.modules[module or ""])
    except KeyError, TypeError:
        path = ""
    if not path or "<" in attribute:
        raise SubprocessLoadError(
            f"{factory!r} cannot be imported in another process; define it at module level,"
            " or pass elsewhere=False to cluster_test to skip the cross-process check"
        )
    return FactoryLocation(module or "", path, attribute)


class Process:
    """A subprocess that runs commands on a state machine."""

    def __init__(self, settings: ProcessSettings) -> None:
        self.settings = settings
        path = os.pathsep.join(entry or os.getcwd() for entry in sys.path)
        self._child = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "jepsen_like.harness.cross_process_main",
                str(settings.clock_offset_s),
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={**os.environ, **settings.environment, "PYTHONPATH": path},
        )

    def send_request(self, line: bytes) -> None:
        """Send a request. Call ``read_response`` to get the response."""
        assert self._child.stdin is not None
        try:
            self._child.stdin.write(line)
            self._child.stdin.flush()
        except BrokenPipeError:
            self._raise_exit_error()

    def read_response(self) -> list[bytes]:
        """Read the response: the results, the snapshot, and the snapshot after an upgrade.

        Raises:
            SubprocessLoadError: The subprocess could not run the commands.
        """
        assert self._child.stdout is not None
        line = self._child.stdout.readline()
        if not line:
            self._raise_exit_error()
        reply: dict[str, Any] = json.loads(line)
        if "error" in reply:
            raise SubprocessLoadError(
                f"another process cannot run the state machine: {reply['error']}; make it"
                " importable in a subprocess, or pass elsewhere=False to cluster_test"
            )
        return [text.encode("latin-1") for text in reply["texts"]]

    def _raise_exit_error(self) -> None:
        status = self._child.wait()
        raise SubprocessExited(f"the process that ran the commands exited with status {status}")

    def close(self) -> None:
        """Stop the subprocess."""
        for pipe in (self._child.stdin, self._child.stdout):
            if pipe is not None:
                try:
                    pipe.close()
                except BrokenPipeError:
                    pass  # the subprocess has already exited
        try:
            self._child.wait(_EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:  # the user's code hangs
            self._child.kill()
            self._child.wait()


@functools.cache
def _process_pair() -> tuple[Process, Process]:
    pair = Process(BASELINE_SETTINGS), Process(VARIANT_SETTINGS)
    for process in pair:
        atexit.register(process.close)
    return pair


def check_across_processes(
    location: FactoryLocation, commands: Sequence[bytes], queries: Sequence[bytes] = ()
) -> None:
    """Check that the commands and queries give the same results in two different processes.

    Raises:
        PropertyViolation: The results or the final snapshots differ.
        SubprocessLoadError: A subprocess cannot run the state machine.
    """
    line = _encode_request(location, commands, queries)
    baseline, variant = _run_in_both_processes(line)
    index = _first_difference(baseline, variant)
    if index is not None:
        text = _describe_difference(index, commands, queries, baseline[index], variant[index])
        raise PropertyViolation(properties.SAME_ACROSS_PROCESSES, text)


def find_divergence_cause(
    location: FactoryLocation, commands: Sequence[bytes], queries: Sequence[bytes] = ()
) -> str:
    """Return a description of the environment setting that changes the results.

    This starts one subprocess per candidate setting, so call it only after a failure was found.
    """
    line = _encode_request(location, commands, queries)
    baseline = _run_in_both_processes(line)[0]
    for settings in SINGLE_CHANGE_SETTINGS:
        process = Process(settings)
        try:
            other = _run([process], line)[0]
        finally:
            process.close()
        if _first_difference(baseline, other) is not None:
            return settings.difference
    return "more than one of hash seed, clock, time zone and locale"


def _encode_request(
    location: FactoryLocation, commands: Sequence[bytes], queries: Sequence[bytes]
) -> bytes:
    request = {
        "module": location.module,
        "path": location.path,
        "attribute": location.attribute,
        "old_version": location.old_version,
        "commands": [command.decode("latin-1") for command in commands],
        "queries": [query.decode("latin-1") for query in queries],
    }
    return json.dumps(request).encode() + b"\n"


def _run_in_both_processes(line: bytes) -> list[list[bytes]]:
    try:
        return _run(_process_pair(), line)
    except BaseException as error:
        if type(error) is not SubprocessLoadError:
            # A subprocess exited or was interrupted mid-request; start a new pair next time.
            for process in _process_pair():
                process.close()
            _process_pair.cache_clear()
        raise


def _run(processes: Sequence[Process], line: bytes) -> list[list[bytes]]:
    for process in processes:
        process.send_request(line)
    responses: list[list[bytes]] = []
    failure: SubprocessLoadError | None = None
    for process in processes:  # read every response, or the next request would receive it
        try:
            responses.append(process.read_response())
        except SubprocessLoadError as error:
            failure = error
    if failure is not None:
        raise failure
    return responses


def _first_difference(baseline: Sequence[bytes], variant: Sequence[bytes]) -> int | None:
    pairs = zip(baseline, variant, strict=True)
    return next((index for index, (one, other) in enumerate(pairs) if one != other), None)


def _describe_difference(
    index: int, commands: Sequence[bytes], queries: Sequence[bytes], baseline: bytes, variant: bytes
) -> str:
    if index < len(commands):
        request = commands[index]
        what = f"command {index + 1}, {RequestText(request)},"
    elif index < len(commands) + len(queries):
        request = queries[index - len(commands)]
        what = f"the query {RequestText(request)}"
    else:
        when = "" if index == len(commands) + len(queries) else " after the migration"
        baseline_state, variant_state = diff_snapshots(baseline, variant)
        return (
            f"the snapshot{when} is {baseline_state} in one process and {variant_state} in another"
        )
    one = current_formatter().outcome(request, baseline)
    other = current_formatter().outcome(request, variant)
    return f"{what} gives {one} in one process and {other} in another"
