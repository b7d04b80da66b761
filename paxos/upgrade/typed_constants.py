"""The protection of mutable constants below feature level 12; see ``typed.store.constants``.

Results may depend on what these levels left changed. They record it, and ``SharedConstants`` undoes
it at the first call of a later level, so that a replica that has replayed such calls equals one
that has started from a snapshot.
"""

from __future__ import annotations

from itertools import chain
from typing import Any

from statemachines.typed.store import constants
from statemachines.typed.store.constants import SharedConstants
from statemachines.typed.values.identity import identity


class Level11Constants:
    """Restores fallbacks and variables only if the code visibly changes them; see ``mutations``.

    What that search misses is a *leak*.
    """

    def __init__(self, shared: SharedConstants) -> None:
        self._shared = shared

    def begin(self) -> None:
        """See ``ConstantGuard``."""
        self._shared.begin(clears_leaks=False)

    def end(self, used: dict[str, Any], *, has_failed: bool = False) -> None:
        """See ``ConstantGuard``."""
        self._shared.end(used, has_failed=has_failed, undo=_remember_leak)


def _remember_leak(value: Any, before: list[Any]) -> None:
    if constants._differs(value, before) and constants._reach.includes(value):
        earlier = constants._leaks.get(identity(value))
        if earlier and not constants._differs(before, earlier.after):
            before = earlier.before
        leak = constants._Leak(value, before, constants._content(value))
        constants._leaks[identity(value)] = leak


class Level9Constants:
    """Restores nothing, so a call sees the changes of the calls before it."""

    def __init__(self, shared: SharedConstants) -> None:
        self._shared = shared

    def begin(self) -> None:
        """See ``ConstantGuard``."""
        if self._shared._originals is None:
            self._shared._find_parts()
        self._restore_exposed()

    def end(self, used: dict[str, Any], *, has_failed: bool = False) -> None:
        """See ``ConstantGuard``."""
        shared = self._shared
        assert shared._originals is not None
        stored = shared._find_stored(used)
        suspects = shared._fallbacks + shared._aliased if has_failed else shared._fallbacks
        for key in chain(stored, map(identity, constants._mutable_parts(suspects))):
            if key in shared._originals:
                shared._exposed[key] = key in stored or shared._exposed.get(key, False)
        self._restore_exposed()

    def _restore_exposed(self) -> None:
        pass


class Level10Constants(Level9Constants):
    """Gives a constant that a call may have changed the content that it had at the first call."""

    def _restore_exposed(self) -> None:
        shared = self._shared
        assert shared._originals is not None
        while shared._exposed:
            constants._restore(*shared._originals[shared._exposed.popitem()[0]])
