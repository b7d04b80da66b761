"""The models of a lock, with and without fencing tokens.

Each acquire returns a token greater than all earlier ones, and a release must present the holder's
token. If an acquire has an unknown outcome, its token is unknown too. The model then accepts a
release with any token that the acquire could have returned, so it never rejects a valid history.
A release without an argument frees the lock from any holder.

Jepsen's usual lock histories have no tokens. ``has_tokens`` decides that for a whole history, so a
single acquire that lacks its token is still a violation.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from jepsen_like.checkers.models import IMPOSSIBLE, IMPOSSIBLE_ACTION, Action, BadOperation
from jepsen_like.history import NEMESIS, Entry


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
        if argument is None:
            return Action(_release_any_token)
        if not _is_token(argument):
            raise BadOperation(f"release takes the token of its acquire, not {argument!r}")
        return _release_action(argument)


class TokenlessMutex(Mutex):
    """A lock that is only held or free. Arguments and results are ignored."""

    told = frozenset()

    def action(self, f: str, argument: Any, result: Any, known: bool) -> Action | None:
        """Return the action for an operation; see ``Model.action``."""
        return Action(_acquire_unknown_token if f == "acquire" else _release_any_token)


def has_tokens(history: Iterable[Entry]) -> bool:
    """Return whether an acquire returns a token, or a release presents one.

    An integer that an acquire was invoked with is no token, but names the client or the lock.
    """
    arguments: dict[int | str, Any] = {}
    are_acquires_named = has_release_token = False
    for process, type_, f, _, value, _, _ in history:
        if process == NEMESIS:
            continue
        if type_ == "invoke":
            arguments[process] = value
            are_acquires_named |= f == "acquire" and value is not None
            has_release_token |= f == "release" and _is_token(value)
        elif (
            type_ == "ok"
            and f == "acquire"
            and _is_token(value)
            and value != arguments.get(process)
        ):
            return True
    return has_release_token and not are_acquires_named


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


def _release_any_token(lock: Lock) -> Any:
    return Lock(False, None, lock.token_lower_bound) if lock.held else IMPOSSIBLE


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
