"""The inputs and outputs of the pure client: events, request outcomes and effects."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from paxos.core.config import FEATURE
from paxos.core.ids import RequestName, Slot
from paxos.core.messages import (
    ClientAnswer,
    ClientMessage,
    ReadAnswer,
)

if TYPE_CHECKING:
    pass


# --- events: what can happen to a client --------------------------------------------------------


@dataclass(slots=True)
class Connected:
    """The connection that a Connect asked for is up, handshake included.

    ``feature`` is the highest that the replica at its other end understands.
    """

    endpoint: str
    feature: int = FEATURE

    def __str__(self) -> str:
        return f"connected {self.endpoint}"


@dataclass(slots=True)
class Disconnected:
    """That connection broke, or could not be made; ``why`` is for a person."""

    endpoint: str
    why: str = ""

    def __str__(self) -> str:
        return f"disconnected {self.endpoint}"


@dataclass(slots=True)
class Answered:
    """A message came. ``leader_url`` is what a Redirect's hint means, None if it means nothing."""

    message: ClientAnswer
    leader_url: str | None = None

    def __str__(self) -> str:
        return f"<- {self.message}"


@dataclass(slots=True)
class ReadsAnswered:
    """Answers to reads and watches came together: as ``Answered`` for each, for half the cost."""

    messages: Sequence[ReadAnswer]

    def __str__(self) -> str:
        return f"<- {'; '.join(map(str, self.messages))}"


@dataclass(slots=True)
class DeadlinePassed:
    """``Client.next_deadline()`` has come."""

    def __str__(self) -> str:
        return "deadline"


ClientEvent = Connected | Disconnected | Answered | ReadsAnswered | DeadlinePassed


# --- outcomes: how a token ends -----------------------------------------------------------------


@dataclass(slots=True)
class Done:
    """Applied, or read: the state machine's answer, and the slot it stands in or reflects.

    ``age`` is that of a read with ``max_age``: it reflects everything that was acknowledged, to
    anybody, so many seconds before this outcome, or later.
    """

    slot: Slot
    data: bytes
    age: float | None = None

    def __str__(self) -> str:
        return f"done@{self.slot}"


@dataclass(slots=True)
class Failed:
    """Applied, or read, and the state machine refused it on every replica alike."""

    slot: Slot
    reason: str

    def __str__(self) -> str:
        return f"failed@{self.slot}: {self.reason}"

    def __bool__(self) -> bool:
        """Return False: only ``Done`` is true."""
        return False


@dataclass(slots=True)
class Refused:
    """Not applied, and never will be. It is safe to ask again."""

    reason: str

    def __str__(self) -> str:
        return f"refused: {self.reason}"

    def __bool__(self) -> bool:
        """Return False: only ``Done`` is true."""
        return False


@dataclass(slots=True)
class Unknown:
    """It may have been applied, or may still be. Only the state can tell.

    ``request`` is what names it to people, and to the replicas if they are asked about it.
    """

    reason: str
    request: RequestName | None = None

    def __str__(self) -> str:
        return f"unknown: {self.reason}"

    def __bool__(self) -> bool:
        """Return False: only ``Done`` is true. The command may still have been applied."""
        return False


Outcome = Done | Failed | Refused | Unknown


# --- effects: what a client wants done ----------------------------------------------------------


@dataclass(slots=True)
class Connect:
    """Leave the present connection, if there is one, and dial ``endpoint``.

    Answered with Connected or Disconnected; nothing more is heard of the connection left.
    """

    endpoint: str

    def __str__(self) -> str:
        return f"connect {self.endpoint}"


@dataclass(slots=True)
class Transmit:
    """Send a message on the present connection."""

    message: ClientMessage

    def __str__(self) -> str:
        return f"-> {self.message}"


@dataclass(slots=True)
class Ended:
    """A token has ended. Nothing more is ever said of it."""

    token: int
    outcome: Outcome

    def __str__(self) -> str:
        return f"t{self.token} {self.outcome}"


ClientEffect = Connect | Transmit | Ended
