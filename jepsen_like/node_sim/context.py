"""The world of one run, with its trace and its counts of events."""

from __future__ import annotations

import logging
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, MutableMapping
from contextlib import contextmanager
from typing import Any, NoReturn

import structlog
import trio

from jepsen_like.outcome import Outcome, Violation
from jepsen_like.world.cluster import ClientPlacement
from jepsen_like.world.simulation import Simulation

PROGRESS_TIMEOUT_S = 20.0
"""How long each step after the faults may take. A silent connection is dropped after 5 s."""

POLL_INTERVAL_S = 0.05

CORRUPTION_CODES = (
    *("bad_frame", "fetched_snapshot_corrupt", "snapshot_corrupt", "snapshot_restore_failed"),
    *("peer_rolled_back", "state_machine_raised", "frame_too_large_to_send"),
)
"""Log events that no injected fault explains, except a corrupt snapshot on a damaged disk."""


class RunContext(Simulation):
    """A simulation that records events and violations.

    Attributes:
        hits: How often each event has occurred. A node's log events count under their codes.
        has_faults: Whether faults may still begin, including crashes of a node that is starting.
        damaged_host: The name of the one host whose files may be damaged in this run, or "".
        expected_codes: Those of the ``CORRUPTION_CODES`` that the workload causes on purpose.
    """

    def __init__(self, seed: int, trace: Callable[[str], None] | None) -> None:
        super().__init__(seed)
        self.placement = ClientPlacement()
        self.hits: Counter[str] = Counter()
        self.has_faults = True
        self.damaged_host = ""
        self.expected_codes: tuple[str, ...] = ()
        self._trace = trace

    def play(
        self, scenario: Callable[[], Awaitable[None]], check: Callable[[], None] = lambda: None
    ) -> Outcome:
        """Run a scenario. ``check`` then runs outside trio, and may raise ``Violation``."""
        with self._capturing_logs():
            self.run(scenario)
        self.record("world", "digest", self.digest)
        try:
            check()
            self.raise_error()
        except Violation as violation:
            return Outcome(self.seed, violation.name, str(violation), dict(self.hits))
        return Outcome(self.seed, "", "", dict(self.hits))

    def raise_error(self) -> None:
        """Raise what has ended the run, if anything, as a ``Violation``."""
        error = self.error
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if isinstance(error, Violation):
            raise error
        if error is not None:
            frame = traceback.extract_tb(error.__traceback__)[-1]
            text = f"at {self.now:.4f} s, {frame.name} raised {error!r}"
            raise Violation("no unexplained failure", text) from error

    def record(self, who: str, event: str, detail: object = "") -> None:
        """Count an event, and add it to the trace."""
        self.hits[event] += 1
        if self._trace is not None:
            self._trace(f"{self.now:9.4f} {who:<9} {event} {detail}".rstrip())

    def violate(self, name: str, text: str) -> None:
        """End the run. Unlike an exception, this cannot be caught by the code under test."""
        self.fail(Violation(name, f"at {self.now:.4f} s, {text}"))

    async def wait(
        self, find_obstacle: Callable[[], str], interval_s: float = POLL_INTERVAL_S
    ) -> None:
        """Wait until ``find_obstacle`` returns "". If that takes too long, it is a violation."""
        deadline = self.now + PROGRESS_TIMEOUT_S
        while obstacle := find_obstacle():
            if self.now > deadline:
                self.violate("progress", f"{PROGRESS_TIMEOUT_S:g} s have passed, and {obstacle}")
            await trio.sleep(interval_s)

    @contextmanager
    def _capturing_logs(self) -> Iterator[None]:
        """Record the library's log events instead of printing them."""
        previous = structlog.get_config() if structlog.is_configured() else None
        structlog.configure(
            processors=[self._on_log_event],
            wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
            cache_logger_on_first_use=False,
        )
        try:
            yield
        finally:
            structlog.reset_defaults()
            if previous is not None:
                structlog.configure(**previous)

    def _on_log_event(self, _: object, __: str, fields: MutableMapping[str, Any]) -> NoReturn:
        if not self.current.is_dead:
            code, name = fields.pop("code"), self.current.name
            self.record(name, code, fields)
            if fields.get("temporary"):
                self.hits[f"temporary {code}"] += 1
            is_damage = (code, name) == ("snapshot_corrupt", self.damaged_host)
            if code in CORRUPTION_CODES and not (is_damage or code in self.expected_codes):
                self.violate("no unexplained failure", f"{name} logs {code}: {fields}")
        raise structlog.DropEvent
