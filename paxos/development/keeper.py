"""The choice of the state that a development node starts from, and the saving of its changes.

The node takes the first of these that fits its code, or else starts empty:

1. The state that this very code has saved last. So a branch gets its own data back.
2. The current state, unless it only stands in for one that was moved aside.
3. A state that was moved aside, newest first.
4. The stand-in.

A script that runs only some of the server's state machines tries the current state first, because
it cannot tell whether another state fits the rest.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.codec.snapshot import SnapshotInvalid
from paxos.core.config import Governing
from paxos.core.errors import MachineIncompatible
from paxos.core.serving.executor import Executor
from paxos.core.serving.hooks import summarize_error
from paxos.core.serving.roster import ROSTER_NAME
from paxos.core.state_machine import StateMachine
from paxos.development.directory import CURRENT, DevelopmentDirectory
from paxos.development.reload import (
    StateUnusable,
    fit_to_code,
    identify_code,
    last_migrations,
    running_machines,
)
from paxos.development.saved_state import (
    SYSTEM_SECTIONS,
    Notes,
    SavedState,
    decode_state,
    encode_state,
    read_executor,
)
from paxos.logging.setup import NodeLog
from statemachines.common.machine_kinds import find_builtin_class


class StateKeeper:
    """Loads the state for new code, and saves it. Nothing is written before the first ``save``.

    Attributes:
        state: The state that the node starts from.
    """

    def __init__(
        self, directory: DevelopmentDirectory, machines: Mapping[str, StateMachine], log: NodeLog
    ) -> None:
        self._directory = directory
        self._log = log
        # The built-in ones change by themselves, for example when a worker starts.
        self._own = {n: m for n, m in machines.items() if type(m) is not find_builtin_class(m)}
        # Their sections at the first save, or None before it.
        self._first_sections: dict[str, list[bytes]] | None = None
        self._origin = CURRENT  # where ``state`` was found
        self._why_moved = ""  # empty unless the current state must go aside
        self._removed_machines: list[str] = []
        code = identify_code(self._own)
        state = self._choose(machines, code)
        migrated_to = {**state.notes.migrated_to, **last_migrations(machines)}
        self._was_migrated = any(migrated_to[n] > old for n, old in state.notes.migrated_to.items())
        self._has_same_code = state.notes.code == code
        state = replace(state, notes=replace(state.notes, migrated_to=migrated_to, code=code))
        used = {*SYSTEM_SECTIONS, ROSTER_NAME, *machines}
        self.state = state.select(used)
        self._unused = state.select({*state.sections, *state.versions} - used)

    def _choose(self, machines: Mapping[str, StateMachine], code: str) -> SavedState:
        if (data := self._directory.read_state()) is None:
            return SavedState()
        try:
            states = {CURRENT: decode_state(data), **self._read_states_aside()}
        except SnapshotInvalid as error:
            states, self._why_moved = {}, f"the saved state cannot be read: {error}"
        ranks = {name: (s.notes.is_stand_in, s.notes.code != code) for name, s in states.items()}
        if states and _is_partial_script(states, machines, code):
            ranks[CURRENT] = False, False
        for name in sorted(states, key=ranks.__getitem__):
            if (state := self._try_to_fit(name, states[name], machines)) is not None:
                self._origin = name
                previous = running_machines(states[name])
                self._removed_machines = [each for each in previous if each not in machines]
                self._report_closer_state(state, states, machines)
                return state
        return SavedState(Notes(is_stand_in=True))

    def _report_closer_state(
        self,
        fitted: SavedState,
        states: Mapping[str, SavedState],
        machines: Mapping[str, StateMachine],
    ) -> None:
        """Name a state that needs no migration or conversion, if the chosen one does.

        It may be this branch's data from before a new commit, or the result of another migration.
        Only the user can tell.
        """

        def schemas(state: SavedState) -> list[object]:
            found = map(state.versions.get, self._own)
            return [each and (each.entry.version, each.entry.schema) for each in found]

        def is_migrated(state: SavedState) -> bool:
            versions = {name: each.entry.version for name, each in state.versions.items()}
            return all(versions.get(n, 1) >= last for n, last in last_migrations(machines).items())

        closer = [
            name
            for name, each in states.items()
            if is_migrated(each) and (not is_migrated(fitted) or schemas(each) == schemas(fitted))
        ]
        if closer and self._origin not in closer and closer[0] != CURRENT:
            why = (
                "a later state fits this code too, after a migration or conversion. If this one is"
                f" your branch's data, set PAXOS_DATA={self._directory.path / closer[0]}"
            )
            self._log.error(
                "state stays aside", code="state_stays_aside", source=closer[0], why=why
            )

    def _read_states_aside(self) -> dict[str, SavedState]:
        states = {}
        for name in self._directory.list_aside():
            with suppress(SnapshotInvalid):  # that was reported when it was moved
                states[name] = decode_state(self._directory.read_state(name) or b"")
        return {name: each for name, each in states.items() if not each.notes.is_stand_in}

    def _try_to_fit(
        self, name: str, saved: SavedState, machines: Mapping[str, StateMachine]
    ) -> SavedState | None:
        try:
            return fit_to_code(saved, machines)
        except StateUnusable as error:
            if name == CURRENT:
                self._why_moved = str(error)
        except MachineIncompatible as error:
            if name == CURRENT:
                raise
            # The user may have given that state up long ago, so it must not block the start.
            self._log.error(
                "state stays aside", code="state_stays_aside", source=name, why=str(error)
            )
        return None

    def save(self, executor: Executor, timeline: tuple[Governing, ...]) -> None:
        """Durably replace the saved state.

        Raises:
            StorageError: The directory cannot be written.
            MachineIncompatible: A state machine cannot take a snapshot.
        """
        try:
            state = read_executor(executor, timeline, self._unused)
        except MemoryError:
            raise
        except Exception as error:
            raise MachineIncompatible(
                "development mode saves the state after each write, and a state machine cannot take"
                f" a snapshot: {summarize_error(error)}. The last write was not acknowledged, and"
                " the saved state is unchanged: correct the code"
            ) from error
        sections = state.select(set(self._own)).sections
        if self._first_sections is None:
            self._take_over_directory(state)
            self._first_sections = sections
            return
        if state.notes.is_stand_in and sections != self._first_sections:
            state = replace(state, notes=replace(state.notes, is_stand_in=False))
            self._unused = replace(self._unused, notes=state.notes)
        self._directory.write_state(encode_state(state))

    def _take_over_directory(self, state: SavedState) -> None:
        log, directory = self._log, self._directory
        directory.stamp()
        log.info("development mode", code="development_mode", data=str(directory.path))
        has_returned = self._origin != CURRENT
        # A save may have caught the migration half written, so that keeps a copy too.
        is_replaced = has_returned or self._why_moved or self._was_migrated
        aside = str(directory.copy_aside()) if is_replaced else ""
        directory.write_state(encode_state(state))
        # These are errors, because a program that has not configured logging prints nothing less.
        if has_returned:
            if self._has_same_code and not self._was_migrated:  # other code may drop data
                directory.remove_aside(self._origin)
            log.error(
                "state brought back",
                code="state_brought_back",
                source=self._origin,
                why=self._why_moved or "the code fits it again",
                previous=aside,
            )
        elif self._why_moved:
            log.error("state moved aside", code="state_moved_aside", why=self._why_moved, to=aside)
        elif self._was_migrated:
            log.info("state migrated", code="state_migrated", previous=aside)
        for name in self._removed_machines:
            hint = "its state is kept until the code has a state machine of that name again"
            log.error(
                "state machine removed", code="state_machine_removed", machine=name, hint=hint
            )


def _is_partial_script(
    states: Mapping[str, SavedState], machines: Mapping[str, StateMachine], code: str
) -> bool:
    """Whether the code lacks some of the server's machines, unless its branch never had them."""
    missing = set(running_machines(states[CURRENT])) - {*machines, *DEFAULT_MACHINES}
    own_states = [each for each in states.values() if each.notes.code == code]
    return bool(missing) and not any(missing.isdisjoint(each.sections) for each in own_states)
