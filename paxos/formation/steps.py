"""The steps that the rules of formation ask their driver to carry out."""

from __future__ import annotations

from dataclasses import dataclass

from paxos.core.config import Configuration, Member
from paxos.formation.messages import BootstrapRecord
from paxos.support.url_secrets import hide_url_secrets


@dataclass(frozen=True, slots=True)
class Bind:
    """Store ``record`` durably, before any further probe is answered.

    ``is_successor`` says whether this node has the URL of a voter that has lost its log.
    """

    record: BootstrapRecord
    is_successor: bool = False


@dataclass(frozen=True, slots=True)
class Restore:
    """Every peer is empty and asks for it, so this node restores the cluster from its archive."""


@dataclass(frozen=True, slots=True)
class Refuse:
    """The node exits with ``reason``, because waiting would change nothing."""

    reason: str


@dataclass(frozen=True, slots=True)
class Install:
    """Create the log of ``member``. ``members`` are the nodes that it contacts."""

    member: Member
    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class Open:
    """The log belongs at this node's URL. ``is_moving`` says whether that URL is a new address."""

    is_moving: bool = False


@dataclass(frozen=True, slots=True)
class Copied:
    """Another process runs this node at ``url``, so this log is a copy and must never be opened."""

    url: str


@dataclass(frozen=True, slots=True)
class Propose:
    """Ask the leader, at ``url``, for a membership change. ``text`` describes it."""

    url: str
    configuration: Configuration
    text: str


@dataclass(frozen=True, slots=True)
class Done:
    """The running node has got its vote, or the cluster has recorded its new address."""


@dataclass(frozen=True, slots=True)
class Replaced:
    """The node must join again under a new ID.

    A running node has lost its place to a successor at its URL. A waiting one has a copied log.
    """


@dataclass(frozen=True, slots=True)
class Removed:
    """An operator removed the running node, so it stays out."""


@dataclass(frozen=True, slots=True)
class Retire:
    """The running node's cluster must stop for good; see ``paxos.formation.retirement``."""

    reason: str


@dataclass(frozen=True, slots=True)
class Wait:
    """Nothing can be done now.

    Attributes:
        reason: The cause and the fix, or empty if the node is where it belongs.
        may_serve: Whether a new node can serve its application meanwhile, as a learner.
    """

    reason: str
    may_serve: bool = False

    def __post_init__(self) -> None:
        # The reason names URLs, and appears in errors and in the answer of ``/readyz``.
        object.__setattr__(self, "reason", hide_url_secrets(self.reason))


Step = (
    Bind
    | Restore
    | Refuse
    | Install
    | Open
    | Copied
    | Propose
    | Done
    | Replaced
    | Removed
    | Retire
    | Wait
)
