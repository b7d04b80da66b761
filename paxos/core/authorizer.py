"""The judge: whether somebody may have a command applied, be shown an answer, or use a session.

It brings together what a state machine says that a command or query touches (``Guarded``) and what
the rights allow, both as they are at that place in the log. What goes beyond the rights is refused
whole. A session belongs to the name that opened it, and is expired for any other. It owns no state
but the rights table, and never knows what a command says.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from paxos.core.acl import ACCESS, AccessControlList, Grant, not_owner, plain, refusal
from paxos.core.config import FEATURE_OWNERS
from paxos.core.ids import SessionId
from paxos.core.sessions import Session, SessionTable
from paxos.core.state_machine import Guarded, Need, Ownership, StateMachine

_WHOLE_COMMAND = (Need("write"),)
_WHOLE_QUERY = (Need("read"),)


class Authorizer:
    """Judges by one node's rights and state machines.

    Args:
        machines: By the names that commands carry.
        sessions: The session table.

    Attributes:
        rights: Who may do what. Asked only once there is a grant.
    """

    def __init__(self, machines: Mapping[str, StateMachine], sessions: SessionTable) -> None:
        self.rights = AccessControlList()
        self.rights.task_logs = [n for n, m in machines.items() if getattr(m, "is_task_log", False)]
        self._sessions = sessions
        self._guarded = {n: m for n, m in machines.items() if isinstance(m, Guarded)}

    def open_session(self, name: str) -> SessionId:
        """Open a session that belongs to ``name``; return an id without one if it has no right."""
        if not self.rights.grants:
            return self._sessions.open()
        return self._sessions.open(name) if self.rights.is_known(name) else self._sessions.skip_id()

    def session_of(self, session: SessionId, name: str) -> Session | None:
        """Return a session for use if ``name`` opened it."""
        if name and self._sessions.owner(session) == name:
            return self._sessions.use(session)
        return None

    def check_command(self, name: str, machine: str, command: bytes) -> None:
        """Refuse a command that touches more than ``name`` may.

        Raises:
            NotAllowed: It does.
            CommandFailed: It is no command.
        """
        guarded = self._guarded.get(machine)
        needs = _WHOLE_COMMAND if guarded is None else guarded.command_needs(command)
        self._check(name, machine, needs)

    def check_query(self, name: str, machine: str, query: bytes) -> None:
        """Refuse a query or watch whose answer would show more than ``name`` may see.

        Raises:
            NotAllowed: It would.
            CommandFailed: It is no query.
        """
        guarded = self._guarded.get(machine)
        needs = _WHOLE_QUERY if guarded is None else guarded.query_needs(query)
        self._check(name, machine, needs)

    def _check(self, name: str, machine: str, needs: Iterable[Need | Ownership]) -> None:
        if machine == ACCESS:
            return  # judged by what it says
        for need in needs:
            if isinstance(need, Ownership):
                if not self._owns(name, machine, need):
                    raise not_owner(name, need)
            elif self.rights.why(name, machine, need) is None:
                raise refusal(name, Grant(name, need.right, machine, need.path or ""))

    def _owns(self, name: str, machine: str, ownership: Ownership) -> bool:
        rights = self.rights
        if ownership.owner:
            return ownership.owner == plain(name) or rights.administers(name)
        return rights.feature < FEATURE_OWNERS or all(
            rights.why(name, machine, need) is not None for need in ownership.fallback
        )
