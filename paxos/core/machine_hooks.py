"""The private part of the state machine interface, which this library's own machines implement.

The core cannot import those machines, and a user's machine has no base class. So the core looks up
each hook by name, and only through this module. ``paxos.core.state_machine`` has the public part.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Concatenate, Literal, Protocol, cast

from paxos.core.state_machine import Placement, Stamp, StateMachine


class MachineHooks(Protocol):
    """Every private member that the core uses. A state machine may have any subset of them.

    Pass a method to ``find_hook``, and an attribute's name to ``read_hook``. The value of an
    attribute here is its default. An underscore keeps a name apart from users' own methods.
    """

    is_task_log: bool = False
    """Whether the permissions ``submit`` and ``claim`` imply ``read``."""
    has_calendar_timers: bool = False
    """Whether ``due`` depends on a date, so that ``pass_time`` must see a jump of the calendar."""
    _has_timers: bool = True
    """False if ``pass_time`` runs no users' code in the version in force."""
    _has_fast_commands: bool = False
    """Whether no command can be slow; see ``WorkWindow.fast_machines``."""
    _skipped_migrations: Sequence[int] = ()
    """The versions that took effect without the migration that this code has."""
    _has_old_rules: bool = False
    """Whether the schema in force selects rules below ``FEATURE_MIN``, so requests must wait."""

    # --- commands ---

    def _is_administration(self, command: bytes) -> bool:
        """Whether a command needs an administrator even without an ACL. It runs no users' code."""

    def _repeats_key(self, command: bytes, at: Stamp) -> bool:
        """Whether a command only repeats its caller's idempotency key, and needs no permission."""

    def _can_join_submissions(self) -> bool:
        """Whether one call of ``apply_all`` may have the commands of several submissions.

        It then never fails as a whole, and returns a list that needs no validation.
        """

    def _paxos_take_effect(self) -> int:
        """Return a 32-bit checksum of the changes since the previous call, or 0 if there are none.

        Replicas compare it; see ``paxos.core.serving.results``.
        """

    def _paxos_purge(self) -> None:
        """Discard every copy of deleted data; see ``paxos.core.serving.purge``."""

    # --- the change feed, which is not replicated ---

    def _find_slot_observer(self) -> Callable[[int, bytes, int, int], None] | None:
        """Return a function to call after each slot and each restore, or None. It never raises.

        It gets the slot, the results digest, the replicated time and the calendar time.
        """

    def _capture_feed(self) -> Iterable[bytes]:
        """Return uncompared chunks to append to a snapshot that is taken now, for ``restore``."""

    # --- snapshots ---

    def _snapshot_in_place(self) -> Iterable[bytes]:
        """Like ``snapshot``, but the state does not change until the chunks have been read."""

    def _capture_cache(self) -> Iterable[bytes] | None:
        """Capture what speeds up the restore of a snapshot that is taken now, such as indexes."""

    def _restore_with_cache(
        self, chunks: Iterable[bytes], cache: Iterable[bytes]
    ) -> Iterable[bytes] | None:
        """Like ``restore``. Return a new cache if this one did not have everything."""

    def _blank(self) -> StateMachine | None:
        """Return an instance without state, in which another thread may restore a snapshot."""

    def _restore_shares_objects(self) -> bool:
        """Whether that restore would run code which uses an object that a query may be using."""

    def _take_state(self, other: Any) -> None:
        """Take the state of an instance from ``_blank``, in constant time. Required with it."""

    # --- queries and rehearsals in a thread; see ``paxos.core.serving.placement`` ---

    def _declares_background(self, query: bytes) -> bool:
        """Whether a query or watch runs on a copy even if it has never been slow."""

    def _place_query(self, name: bytes) -> Placement:
        """Decide whether the queries or watches of one name may run in a thread."""

    def _place_rehearsal(self, version: int) -> Placement:
        """Decide whether the migrations up to ``version`` may run in a thread."""

    def _keeps_state(self, version: int) -> bool:
        """Whether a switch to ``version`` leaves the state as it is, and so needs no copy."""

    def _copy_for_rehearsal(self) -> Callable[[], StateMachine]:
        """Like ``copy_for_queries``, but the copy is complete, and a migration may change it."""

    def _rehearse_and_keep(
        self, version: int, at: Stamp, keep: Callable[[Callable[[], None]], None] | None
    ) -> Iterable[bytes]:
        """Like ``rehearse``. It may pass ``keep`` a function that makes the result the state."""


_NOT_INHERITED = (
    MachineHooks._can_join_submissions,
    MachineHooks._capture_feed,
    MachineHooks._snapshot_in_place,
    MachineHooks._capture_cache,
    MachineHooks._restore_with_cache,
    MachineHooks._blank,
    MachineHooks._restore_shares_objects,
    MachineHooks._declares_background,
    MachineHooks._place_query,
    MachineHooks._place_rehearsal,
    MachineHooks._rehearse_and_keep,
)
"""The hooks that count only if the machine's own class defines them.

They bypass or describe a public method, which a subclass or a wrapper may have changed. For
example, ``_snapshot_in_place`` would omit what a subclass adds in ``snapshot``.
"""

type HookAttribute = Literal[
    "is_task_log",
    "has_calendar_timers",
    "_has_timers",
    "_has_fast_commands",
    "_skipped_migrations",
    "_has_old_rules",
]


def find_hook[**P, R](
    machine: object, hook: Callable[Concatenate[MachineHooks, P], R]
) -> Callable[P, R] | None:
    """Return a machine's own implementation of a method of ``MachineHooks``, bound, or None."""
    name = hook.__name__
    if hook in _NOT_INHERITED and name not in vars(type(machine)):
        return None
    return cast("Callable[P, R] | None", getattr(machine, name, None))


def find_hooks[**P, R](
    machines: Mapping[str, object], hook: Callable[Concatenate[MachineHooks, P], R]
) -> dict[str, Callable[P, R]]:
    """Return the result of ``find_hook`` for each machine that has the hook."""
    found = ((name, find_hook(machine, hook)) for name, machine in machines.items())
    return {name: method for name, method in found if method is not None}


def read_hook(machine: object, name: HookAttribute) -> Any:
    """Return the current value of an attribute of ``MachineHooks``, or its default."""
    return getattr(machine, name, getattr(MachineHooks, name))
