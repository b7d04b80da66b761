"""The client's records of its unfinished commands, and of the sessions that number them."""

from __future__ import annotations

from paxos.core.client.events import ClientEffect, Transmit
from paxos.core.ids import RequestName, RequestNumber, SessionId
from paxos.core.messages import Submit


class Session:
    """A session and its outstanding requests."""

    __slots__ = ("has_unknown_outcome", "id", "next_number", "sent", "window_bytes")

    def __init__(self, session: SessionId) -> None:
        self.id = session
        self.next_number: RequestNumber = 1
        """The next request number to assign."""
        self.window_bytes = 0
        """The sum of ``window_bytes`` over ``sent``."""
        self.sent: dict[RequestNumber, Request] = {}
        """The unfinished requests, by ascending number. Each was sent at least once."""
        self.has_unknown_outcome = False
        """Whether a request ended while it was in doubt."""

    @property
    def acked_through(self) -> RequestNumber:
        """Every request up to this number has ended."""
        return next(iter(self.sent), self.next_number) - 1

    def transmit(
        self, requests: list[Request], commands_max: int, bytes_max: int, out: list[ClientEffect]
    ) -> None:
        """Send one or more numbered requests in as few Submits as the limits allow.

        Args:
            requests: Requests of this session, by ascending number. Each gets its ``frame``.
            commands_max: The maximum number of commands in one Submit.
            bytes_max: Their maximum size. A single command may exceed it.
            out: Receives the effects.
        """
        acked_through = self.acked_through
        commands: list[bytes] = []
        first = next_number = bytes_left = 0
        machine, kind = "", Submit
        for request in requests:
            number, size = request.number, request.size
            if (
                number != next_number
                or size > bytes_left
                or request.machine != machine
                or request.kind is not kind
                or len(commands) == commands_max
            ):
                if commands:
                    submit = kind(self.id, first, acked_through, machine, tuple(commands))
                    out.append(Transmit(submit))
                commands, first, machine, kind = [], number, request.machine, request.kind
                bytes_left = bytes_max
            commands.append(request.command)
            request.frame = first
            bytes_left -= size
            next_number = number + 1
        out.append(Transmit(kind(self.id, first, acked_through, machine, tuple(commands))))


class Request:
    """One command. ``frame`` and ``maybe_applied`` track its attempts."""

    __slots__ = (
        "command",
        "deadline",
        "frame",
        "kind",
        "machine",
        "maybe_applied",
        "number",
        "session",
        "size",
        "token",
        "window_bytes",
    )

    def __init__(
        self, token: int, machine: str, command: bytes, size: int, deadline: float
    ) -> None:
        self.token = token
        self.machine = machine
        self.command = command
        self.size = size
        self.kind = Submit
        self.deadline = deadline
        self.window_bytes = 0
        """What it occupies of the send window. Positive, unless it is unsent or bypassed it."""
        self.session: Session | None = None
        self.number: RequestNumber = 0
        self.frame: RequestNumber = 0
        """The first request number of the unanswered Submit that holds this command, or 0."""
        self.maybe_applied = False
        """Whether an attempt was still unanswered when its connection closed."""

    @property
    def name(self) -> RequestName | None:
        """The request name, or None until a number is assigned."""
        return None if self.session is None else RequestName(self.session.id, self.number)
