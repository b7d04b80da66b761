"""Drives the sans-I/O client on a virtual clock."""

from __future__ import annotations

from random import Random

from paxos.core.client.events import (
    Answered,
    ClientEffect,
    ClientEvent,
    Connect,
    Connected,
    DeadlinePassed,
    Done,
    Ended,
    Transmit,
)
from paxos.core.client.protocol import Client, ClientOptions
from paxos.core.messages import (
    ClientAnswer,
    OpenSession,
    Result,
    Results,
    SessionOpened,
    Status,
)

A, B, C = "tcp://a", "tcp://b", "tcp://c"
OPTIONS = ClientOptions()
FAR_DEADLINE = 1000.0


class ClientDriver:
    """A client with a virtual clock and shortcuts for common test steps."""

    def __init__(self, *endpoints: str, options: ClientOptions = OPTIONS) -> None:
        self.client = Client(endpoints or (A, B, C), Random(7), options)
        self.now = 100.0

    def handle(self, event: ClientEvent) -> list[ClientEffect]:
        return self.client.handle(event, self.now)

    def answer(self, message: ClientAnswer, leader_url: str | None = None) -> list[ClientEffect]:
        return self.handle(Answered(message, leader_url))

    def flush(self) -> list[ClientEffect]:
        return self.client.flush(self.now)

    def submit(self, *commands: bytes, machine: str = "m", deadline: float = FAR_DEADLINE) -> range:
        return self.client.submit(machine, commands, deadline)

    def pass_time(self, seconds: float) -> list[ClientEffect]:
        self.now += seconds
        return self.handle(DeadlinePassed())

    def wake(self) -> list[ClientEffect]:
        """Sleep until the client asks to be woken."""
        assert self.client.next_deadline() > self.now
        self.now = self.client.next_deadline()
        return self.handle(DeadlinePassed())

    def open(self, session: int = 5) -> None:
        """Complete the client's connection attempt and open its session."""
        [connect] = self.client.flush(self.now)
        assert isinstance(connect, Connect)
        [wish] = self.handle(Connected(connect.endpoint))
        assert isinstance(wish, Transmit)
        assert isinstance(wish.message, OpenSession)
        self.answer(SessionOpened(wish.message.nonce, session))

    @property
    def pause(self) -> float:
        return self.client.next_deadline() - self.now


def done(number: int, slot: int = 9, data: bytes = b"ok") -> Result:
    return Result(number, Status.DONE, slot, data)


def client_with_session(session: int = 5, **options: int) -> ClientDriver:
    """A session whose request 1 (token 1) has been done."""
    each = ClientDriver(options=ClientOptions(**options))
    each.submit(b"first")
    each.open(session)
    assert each.answer(Results(session, (done(1, 3),))) == [Ended(1, Done(3, b"ok"))]
    return each
