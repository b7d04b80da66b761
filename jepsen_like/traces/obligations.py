"""The derivation, from the decided log alone, of the slots whose results need confirmation.

A replica decides for itself whether it takes part, which policy it has and which slots run users'
code. A bug in any of those decisions would excuse itself if the validator asked the replica.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import NamedTuple

from jepsen_like.traces.log import LogObserver
from paxos.codec import unpack_logged_batch
from paxos.core.config import FEATURE_CONFIRM_ALWAYS, FEATURE_CONFIRMATION
from paxos.core.ids import RequestNumber, SessionId, Slot
from paxos.core.messages import Submit
from paxos.core.serving.policy import ALWAYS_CONFIRM, POLICY_MACHINE, policy_command

_SETTINGS = {
    policy_command(add=[ALWAYS_CONFIRM]): True,
    policy_command(remove=[ALWAYS_CONFIRM]): False,
}


class UserCode(NamedTuple):
    """What a simulator has given to a process.

    Attributes:
        machines: The names of the users' state machines.
        has_timers: Whether one of them is known to have timers, which may fire in any batch.
    """

    machines: Set[str] = frozenset()
    has_timers: bool = False


class _Entry(NamedTuple):
    """A decided slot. The policy has been ``always`` since ``always_after``, or is not now."""

    is_batch: bool
    machines: frozenset[str]
    always_after: Slot | None


class Obligations:
    """Reads the log as far as it is asked."""

    def __init__(self, log: LogObserver) -> None:
        self._log, model = log, log.model
        is_default = model.configurations[model.bootstrap].feature >= FEATURE_CONFIRM_ALWAYS
        is_always = is_default and not model.has_small_write_quorum(model.bootstrap)
        self._entries = [_Entry(False, frozenset(), 0 if is_always else None)]
        self._machines: dict[tuple[SessionId, RequestNumber], str] = {}

    def is_user_command(
        self, code: UserCode, slot: Slot, session: SessionId, number: RequestNumber
    ) -> bool:
        """Whether the log through ``slot`` has this request as a command of a user's machine."""
        self._entry(slot)
        return self._machines.get((session, number)) in code.machines

    def runs_user_code(self, code: UserCode, slot: Slot) -> bool:
        """Whether the results of a slot may depend on the users' code."""
        entry = self._entry(slot)
        return (entry.is_batch and code.has_timers) or not entry.machines.isdisjoint(code.machines)

    def last_user_slot(self, code: UserCode, through: Slot) -> Slot:
        """Return the last slot on which a read at ``through`` depends, or 0."""
        return next((s for s in range(through, 0, -1) if self.runs_user_code(code, s)), 0)

    def must_wait(self, slot: Slot, decided_through: Slot) -> bool:
        """Whether the manual promises that the results of a slot leave only once confirmed.

        The policy must have been ``always`` from before the slot until now, because a change to
        ``deployments`` also releases the responses that wait.
        """
        configuration = self._log.model.configurations[self._log.configuration_of(slot)]
        always_after = self._entry(max(slot, decided_through)).always_after
        return (
            always_after is not None
            and always_after < slot
            and configuration.feature >= FEATURE_CONFIRMATION
            and len(configuration.members) > 1
        )

    def _entry(self, slot: Slot) -> _Entry:
        while len(self._entries) <= slot:
            self._entries.append(self._read(len(self._entries)))
        return self._entries[slot]

    def _read(self, slot: Slot) -> _Entry:
        value, always_after = self._log.value_of(slot), self._entries[-1].always_after
        is_batch = value.stamp is not None
        items = unpack_logged_batch(value.commands) if is_batch else []
        submits = [each for each in items if isinstance(each, Submit)]
        feature = self._log.model.configurations[self._log.configuration_of(slot)].feature
        for machine, command in self._new_commands(submits):
            is_setting = machine == POLICY_MACHINE and command in _SETTINGS
            if is_setting and not _SETTINGS[command]:
                always_after = None
            elif is_setting and always_after is None and feature >= FEATURE_CONFIRMATION:
                always_after = slot
        return _Entry(is_batch, frozenset(each.machine for each in submits), always_after)

    def _new_commands(self, submits: list[Submit]) -> Iterator[tuple[str, bytes]]:
        """Record each request, and yield the machine and the command unless it is a retry."""
        for each in submits:
            for number, command in enumerate(each.commands, each.first):
                if (each.session, number) not in self._machines:
                    self._machines[each.session, number] = each.machine
                    yield each.machine, command
