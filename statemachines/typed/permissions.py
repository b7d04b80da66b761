"""The permissions that the requests of a typed machine require."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from paxos.core.errors import CommandUnreadable
from paxos.core.serving.results import describe_failure
from paxos.core.state_machine import (
    EXACT_REQUESTS_GATE,
    CommandFailed,
    Ownership,
    RequiredPermission,
)
from statemachines.common.quota import SET_QUOTA_PERMISSION
from statemachines.typed.active_version import ActiveVersion
from statemachines.typed.reads import read_guarded
from statemachines.typed.requests.base import decode, parse
from statemachines.typed.requests.built_in import (
    BUILT_IN_COMMANDS,
    is_named,
    parse_if_known,
    parse_keyed,
    parse_sent,
)
from statemachines.typed.requests.calls import declared_permissions, list_permissions
from statemachines.typed.requests.key_table import KEY_QUOTA
from statemachines.typed.requests.marks import (
    MARK_QUERY,
    NEEDS_FAILED_PREFIX,
    SENT_ACKNOWLEDGMENT,
    SENT_COMMAND,
    MarkTable,
    SentCommand,
)
from statemachines.typed.requests.outbox import OUTBOX_ASSIGNMENT, OUTBOX_REMOVAL, OUTBOX_WATCH
from statemachines.typed.rules import Rules
from statemachines.typed.store.base import Store
from statemachines.typed.store.plain_store import PlainStore

Needs = Iterable[RequiredPermission | Ownership]

_DEFAULT_COMMAND_PERMISSIONS = (RequiredPermission("write"),)
_DEFAULT_QUERY_PERMISSIONS = (RequiredPermission("read"),)
_RELAY_PERMISSIONS = (RequiredPermission("claim"),)
_SKIP_PERMISSIONS = (RequiredPermission("write", None),)
_FIXED_PERMISSIONS: dict[str, Needs] = {
    OUTBOX_ASSIGNMENT: _RELAY_PERMISSIONS,
    OUTBOX_REMOVAL: _RELAY_PERMISSIONS,
    KEY_QUOTA: (SET_QUOTA_PERMISSION,),
    SENT_ACKNOWLEDGMENT: (),
}


class Permissions(NamedTuple):
    """The permissions of requests in a machine's current state."""

    rules: Rules
    version: ActiveVersion
    store: Store
    marks: MarkTable

    def of_command(
        self, command: bytes, of_inner: Callable[[bytes], Needs]
    ) -> Needs | partial[Needs]:
        """Return the permissions of a command, or a function that does if the user's code decides.

        The machine calls that function itself, so that this one takes no frame from ``needs``.

        Args:
            command: The command.
            of_inner: Returns the permissions of the command that an edge has sent within it.
        """
        if b"\0" in command[:32]:  # or it cannot be a built-in one
            name = next((n for n in BUILT_IN_COMMANDS if is_named(command, n)), None)
            if name in self.rules.built_in_commands:
                if name in _FIXED_PERMISSIONS:
                    return _FIXED_PERMISSIONS[name]
                if name == SENT_COMMAND:
                    return partial(self._of_sent, parse_sent(parse(command)[1]), of_inner)
                command = parse_keyed(parse(command)[1]).command
        with self.rules.scope():
            parsed = parse_if_known(command, self.version.custom_acl_commands)
        if parsed is None:
            return _DEFAULT_COMMAND_PERMISSIONS
        permissions = partial(self._declared_by_command, *parsed)
        return _require_format_2_feature(permissions) if parsed[2] else permissions

    def _of_sent(self, sent: SentCommand, of_inner: Callable[[bytes], Needs]) -> Needs:
        # Out of order, ``needs`` would see a state without the site's earlier commands.
        self.marks.require_next(sent)
        if isinstance(sent.command, str) or not parse_if_known(sent.command, self.version.commands):
            return _SKIP_PERMISSIONS  # nothing will be applied, and a denial would mislead
        try:
            return list(of_inner(sent.command))
        except MemoryError, CommandUnreadable:
            raise
        except Exception as error:
            # Unlike a denial, this rejects the command. The prefix tells the edge to go on.
            raise CommandFailed(NEEDS_FAILED_PREFIX + describe_failure(error).decode()) from error

    def _declared_by_command(self, name: str, fields: Any, is_format_2: bool) -> Needs:
        with self.rules.scope():
            request = _decode_or_none(
                partial(self.version.decode_command, name, fields, is_format_2)
            )
            if request is None:
                return _DEFAULT_COMMAND_PERMISSIONS
            if isinstance(self.store, PlainStore):
                return self.rules.scope_permissions(declared_permissions(self.store.state, request))
            return self.store.read(list_permissions, request)

    def of_query(self, query: bytes) -> Iterable[RequiredPermission]:
        """Return the permissions of a query or watch."""
        if b"\0" in query[:32]:
            if is_named(query, OUTBOX_WATCH):
                return _RELAY_PERMISSIONS
            if is_named(query, MARK_QUERY):
                return ()
        classes = self.version.generation.hooks.custom_acl_reads
        parsed = parse_if_known(query, classes)
        if parsed is None:
            return _DEFAULT_QUERY_PERMISSIONS
        with self.rules.query_scope():
            request = _decode_or_none(partial(decode, *parsed, classes))
            if request is None:
                return _DEFAULT_QUERY_PERMISSIONS
            return read_guarded(self.version, self.store, list_permissions, request)


def _decode_or_none(create: Callable[[], Any]) -> Any:
    try:
        return create()
    except MemoryError, CommandUnreadable:
        raise
    except Exception:  # noqa: BLE001 - once authorized, the request is decoded again and fails
        return None


def _require_format_2_feature(
    permissions: Callable[[], Iterable[Any]],
) -> Iterator[RequiredPermission | Ownership]:
    yield EXACT_REQUESTS_GATE
    # The authorizer stops at the gate in a slot that precedes the format, so no user code runs.
    yield from permissions()
