"""The interface between a simulator and the observers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from jepsen_like.traces.log import LogObserver, Process
from jepsen_like.traces.obligations import UserCode
from jepsen_like.traces.reads import ReadObserver
from jepsen_like.traces.relation import Refused
from jepsen_like.traces.results import ResultsObserver
from paxos.core.config import Configurations
from paxos.core.consensus.records import Record
from paxos.core.effects import Effect
from paxos.core.events import Event, Received
from paxos.core.ids import Voter
from paxos.core.replica import Replica
from paxos.core.serving.confirmation.votes import VoteRecord


class Deviation(NamedTuple):
    """A step that a specification does not allow."""

    rule: str
    text: str


class TraceValidator:
    """Follows one run, until it deviates from a specification.

    It raises nothing. The run goes on, so that the simulator can report what the deviation leads
    to, such as a lost write, before it reports the deviation itself.

    Args:
        configurations: The bootstrap configuration, and alpha.

    Attributes:
        deviation: The first one, if any.
        on_deviation: Called at that step, for example to mark it in a trace.
    """

    def __init__(self, configurations: Configurations) -> None:
        self.deviation: Deviation | None = None
        self.on_deviation: Callable[[str], None] = lambda _: None
        self._log = LogObserver(configurations)
        self._reads = ReadObserver(self._log)
        self._results = ResultsObserver(self._log)
        self._processes: dict[Voter, Process] = {}

    def on_start(self, me: Voter, replica: Replica) -> None:
        """Observe a replica that has just recovered."""
        self._follow(self._start, me, replica, context="at its start")

    def on_step(self, me: Voter, event: Event | None, effects: Sequence[Effect]) -> None:
        """Observe a call of a replica, before its effects are performed. It may have no event."""
        self._follow(self._step, me, event, effects, context=event or "while applying slots")

    def on_busy(self, me: Voter, event: Event, messages: Sequence[Effect]) -> None:
        """Observe what a replica sends from inside user code, while it handles ``event``."""
        self._follow(self._busy, me, event, messages, context="inside user code")

    def on_durable(self, me: Voter, records: Sequence[Record]) -> None:
        """Observe records that have become durable, or are found to have survived a crash."""
        self._follow(self._log.on_durable, me, records, context="with a durable record")

    def on_setup(self, code: UserCode) -> None:
        """Note the users' code of the replica that starts next."""
        self._results.next_code = code

    def on_power_lost(self, me: Voter, record: VoteRecord) -> None:
        """Observe a power failure, which takes a node's vote file back to ``record``."""
        self._follow(self._results.on_power_lost, me, record, context="in a power failure")

    def on_code_changed(self, fingerprint: str) -> None:
        """Observe that a replica names the code of its next votes during a call."""
        self._results.on_write(fingerprint)

    def on_vote_saved(self, record: VoteRecord) -> None:
        """Observe a vote on results that a replica saves during a call."""
        self._results.on_write(record)

    def _follow(
        self, observe: Callable[..., None], me: Voter, *arguments: object, context: object
    ) -> None:
        if self.deviation is not None:
            return
        try:
            observe(me, *arguments)
        except Refused as refusal:
            when = context if isinstance(context, str) else f"at {context}"
            self.deviation = Deviation(refusal.rule, f"{me}: {refusal} {when}")
            self.on_deviation(self.deviation.text)

    def _start(self, me: Voter, replica: Replica) -> None:
        process = self._processes[me] = self._log.on_start(me, replica)
        self._reads.on_start(me)
        self._results.on_start(process)

    def _busy(self, me: Voter, event: Event, messages: Sequence[Effect]) -> None:
        self._log.on_event(self._processes[me], event if type(event) is Received else None)
        self._log.on_effects(self._processes[me], messages)

    def _step(self, me: Voter, event: Event | None, effects: Sequence[Effect]) -> None:
        process = self._processes[me]
        if event is not None:
            self._log.on_event(process, event if type(event) is Received else None)
            self._reads.on_event(process, event)
        self._log.on_effects(process, effects)
        self._reads.on_effects(process, event, effects)
        self._results.on_step(process, event, effects)
