"""Rights of a cluster, for programs: who may do what, and changes of it.

Only translates: the rights table of ``paxos.core.acl`` is replicated like a state machine, and
every replica judges by it.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from paxos.core.acl import ACCESS, AccessControlList, Grant, change, read_answer
from paxos.core.client_events import Done
from paxos.core.ids import Slot


class Asks(Protocol):
    """What is needed of a client."""

    async def submit(self, machine: str, command: bytes) -> Done:
        """See ``paxos.Client``."""

    async def read(self, machine: str, query: bytes) -> tuple[Slot, bytes]:
        """See ``paxos.Client``."""


class Told(NamedTuple):
    """Rights as they are: ``me`` is the name that this client has proved."""

    me: str
    rights: AccessControlList


class Access:
    """The rights of a client's cluster.

    Args:
        client: It shows a certificate; its name is who asks.
    """

    def __init__(self, client: Asks) -> None:
        self._client = client

    async def grant(self, *grants: Grant) -> Slot:
        """Grant these rights, all or none; return the slot from which on they count.

        Raises:
            RequestForbidden: This client may not administer.
            CommandFailed: There can be no such right; or it is the first one, and not this client's
                own to administer.
        """
        return (await self._client.submit(ACCESS, change("grant", grants))).slot

    async def revoke(self, *grants: Grant) -> Slot:
        """Revoke these grants, all or none; return the slot from which on they do not count.

        Raises:
            RequestForbidden: This client may not administer.
            CommandFailed: One was never granted, or nobody would be left to administer.
        """
        return (await self._client.submit(ACCESS, change("revoke", grants))).slot

    async def everything(self) -> Told:
        """Return all rights, and who changed them. Only administrators may ask, if there are any.

        Raises:
            RequestForbidden: This client may not.
        """
        return Told(*read_answer((await self._client.read(ACCESS, b"all"))[1]))

    async def mine(self) -> Told:
        """Return the rights of this client's name, its groups' among them. Anybody may ask."""
        return Told(*read_answer((await self._client.read(ACCESS, b"mine"))[1]))
