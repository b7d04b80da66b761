"""The model of a lock with fencing tokens.

Each acquire returns a token greater than all earlier ones, and a release must present the holder's
token. If an acquire has an unknown outcome, its token is unknown too. The model then accepts a
release with any token that the acquire could have returned, so it never rejects a valid history.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from jepsen_like.checkers.models import IMPOSSIBLE, IMPOSSIBLE_ACTION, Action, BadOperation


class Lock(NamedTuple):
    """The state of a lock.

    Attributes:
        held: Whether the lock is held.
        token: The holder's token, or None if the lock is free or the token is unknown.
        token_lower_bound: All future tokens are greater than this. None until a token has been
            observed.
    """

    held: bool = False
    token: int | None = None
    token_lower_bound: int | None = None


class Mutex:
    """A lock with fencing tokens, initially free."""

    name = "mutex"
    initial = Lock()
    split_by_key = True
    functions = frozenset({"acquire", "release"})
    told = frozenset({"acquire"})

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        if f == "acquire":
            return _acquire_action(result) if known else Action(_acquire_unknown_token)
        if not _is_token(argument):
            raise BadOperation(f"release takes the token of its acquire, not {argument!r}")
        return _release_action(argument)


def _is_token(value: Any) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


def _acquire_action(token: Any) -> Action:
    if not _is_token(token):
        return IMPOSSIBLE_ACTION

    def step(lock: Lock) -> Any:
        if lock.held or (lock.token_lower_bound is not None and token <= lock.token_lower_bound):
            return IMPOSSIBLE
        return Lock(True, token, token)

    return Action(step)


def _acquire_unknown_token(lock: Lock) -> Any:
    """Acquire the lock with an unknown token, which must be an integer above the floor."""
    if lock.held:
        return IMPOSSIBLE
    return Lock(True, None, None if lock.token_lower_bound is None else lock.token_lower_bound + 1)


def _release_action(token: int) -> Action:
    def step(lock: Lock) -> Any:
        if not lock.held:
            return IMPOSSIBLE
        if lock.token is None:
            is_valid = lock.token_lower_bound is None or token >= lock.token_lower_bound
        else:
            is_valid = token == lock.token
        return Lock(False, None, token) if is_valid else IMPOSSIBLE

    return Action(step)
