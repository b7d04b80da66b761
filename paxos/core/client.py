"""The client protocol without I/O: sessions, retries, deadlines and failover between endpoints.

Each operation is identified by a *token*. The caller supplies events, the time and the randomness,
and executes the returned effects. These rules are the client's half of exactly-once execution:

- Within a session, a request number always identifies the same command. The pair acts as an
  idempotency key.
- A token ends once, with one of four outcomes: Done or Failed (applied), Refused (not applied, and
  never will be), or Unknown (possibly applied).
- The outcome is Refused only if no attempt is in doubt. An attempt is in doubt from when it is sent
  until a response rejects it. If the connection closes first, it stays in doubt permanently.

Only ``WINDOW_BYTES`` of commands are in flight. The rest wait here, where reads, watches and urgent
commands (see ``urgency``) can overtake them, and not in a socket buffer or at the leader.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from heapq import heapify, heappop, heappush
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Any, assert_never

from paxos.core.client_events import (
    Answered,
    ClientEffect,
    ClientEvent,
    Connect,
    Connected,
    DeadlinePassed,
    Disconnected,
    Done,
    Ended,
    Failed,
    Outcome,
    ReadsAnswered,
    Refused,
    Transmit,
    Unknown,
)
from paxos.core.config import FEATURE, FEATURE_AGES, FEATURE_URGENT
from paxos.core.ids import RequestName, RequestNumber, SessionId, Slot
from paxos.core.messages import (
    AdminAnswer,
    CancelWatch,
    ClientAnswer,
    FreshAnswer,
    FreshRead,
    Level,
    OpenSession,
    Overloaded,
    Read,
    ReadAnswer,
    Redirect,
    Results,
    SessionOpened,
    SnapshotChunk,
    SnapshotOffer,
    Status,
    StatusAnswer,
    Submit,
    UrgentSubmit,
    Watch,
)
from paxos.core.urgency import Handover, Urgent

if TYPE_CHECKING:
    from random import Random


MACHINE_NAME_LENGTH_MAX = 255
"""The maximum length of a state machine name, in characters."""


WINDOW_BYTES = 2 * 1024 * 1024
"""No further command is sent while this many bytes are in flight. That fills two batches."""


_RESERVE = 8
"""Urgent commands may exceed ``requests_max`` and ``window_max`` by one part in this many."""


_KEEPALIVE = 0
"""The read number of a keepalive probe. It is lower than every token."""


_LINEARIZABLE = Level.LINEARIZABLE


_sent = attrgetter("sent")

_token_of = attrgetter("token")


def _failed(slot: Slot, data: bytes) -> Failed:
    return Failed(slot, _text(data))


# The outcome for each status that means "applied". This is a table because it is used for every
# command, and a lookup is cheaper than a function call.
_APPLIED: dict[int, Callable[[Slot, bytes], Done | Failed]] = {
    Status.DONE.value: Done,
    Status.FAILED.value: _failed,
}


@dataclass(frozen=True, slots=True)
class ClientOptions:
    """The limits and timeouts of one client. Sizes are in bytes and durations in seconds.

    Attributes:
        command_bytes_max: A longer command is refused without being sent.
        requests_max: The maximum number of unfinished commands, reads and watches. Further ones are
            refused without being sent.
        window_max: The maximum number of request numbers assigned above ``acked_through``. Keep it
            well below the replicas' ``session_requests_max``, so that they never have to refuse.
        submission_commands_max: The maximum number of commands in one Submit. The leader never
            splits a Submit across slots, so a small value reduces latency for other clients. A
            larger one saves little.
        submission_bytes_max: The maximum size of the commands in one Submit. A single command may
            exceed it.
        backoff_min_s: The initial delay before trying another endpoint. Jitter reduces it by up to
            half.
        backoff_max_s: The maximum delay. The delay doubles after each failed round of all
            endpoints.
        silence_timeout_s: The response timeout. The client abandons a connection that is silent for
            this long while a response is due. It is also the connect timeout.
        watch_silence_timeout_s: The idle timeout while only watches are pending. After half of it,
            the client sends a keepalive probe, which any replica answers immediately. This detects
            a hung replica or a dead connection.
        silence_timeout_max_s: The maximum response timeout. After each timeout on an established
            connection, the timeout grows by a factor of up to two, because early retries would slow
            an overloaded cluster further. A response that completes a command or read resets the
            timeout to ``silence_timeout_s``.
        query_bytes_max: A longer query of a read or watch is refused without being sent. The
            default leaves space in a frame for the other fields.
    """

    command_bytes_max: int = 2 * 1024 * 1024
    requests_max: int = 65_536
    window_max: int = 8_192
    submission_commands_max: int = 100
    submission_bytes_max: int = 256 * 1024
    backoff_min_s: float = 0.1
    backoff_max_s: float = 1.0
    silence_timeout_s: float = 2.0
    watch_silence_timeout_s: float = 5.0
    silence_timeout_max_s: float = 16.0
    query_bytes_max: int = 8 * 1024 * 1024 - 2048


# --- client state ---


class _Session:
    """A session and its outstanding requests."""

    __slots__ = ("following", "id", "offset", "sent")

    def __init__(self, session: SessionId) -> None:
        self.id = session
        self.following: RequestNumber = 1
        """The next request number to assign."""
        self.offset = 0
        """The bytes of all commands that were assigned a number."""
        self.sent: dict[RequestNumber, _Request] = {}
        """The unfinished requests, by ascending number. Each was sent at least once."""

    @property
    def acked_through(self) -> RequestNumber:
        """Every request up to this number has ended."""
        return next(iter(self.sent), self.following) - 1


class _Request:
    """One command. ``frame`` and ``doubtful`` track its attempts."""

    __slots__ = (
        "command",
        "doubtful",
        "frame",
        "kind",
        "machine",
        "number",
        "offset",
        "session",
        "size",
        "token",
    )

    def __init__(self, token: int, machine: str, command: bytes, size: int) -> None:
        self.token = token
        self.machine = machine
        self.command = command
        self.size = size
        self.kind = Submit
        self.offset = 0
        """The session's ``offset`` before this command."""
        self.session: _Session | None = None
        self.number: RequestNumber = 0
        self.frame: RequestNumber = 0
        """The first request number of the unanswered Submit that holds this command, or 0."""
        self.doubtful = False
        """Whether an attempt was still unanswered when its connection closed."""

    @property
    def name(self) -> RequestName | None:
        """The request name, or None until a number is assigned."""
        return None if self.session is None else RequestName(self.session.id, self.number)


class _Query:
    """One read or watch. Its token is also its number on the wire."""

    __slots__ = ("message", "reason", "sent_at", "token")

    def __init__(self, message: Read | Watch) -> None:
        self.token = message.number
        self.message = message
        self.reason = ""
        """The reason for the last refusal, if the read is being retried."""
        self.sent_at = 0.0
        """When it was sent on the current connection, on a clock that includes suspended time."""


class _ConnectionState(Enum):
    """The state of the client's connection."""

    DISCONNECTED = "disconnected"
    """The client connects to ``_here`` at ``_dial_at`` if it has work by then."""
    CONNECTING = "connecting"
    UP = "up"


class Client:
    """A client of one cluster, without I/O.

    The runtime calls ``submit``, ``read``, ``watch`` and ``cancel`` any number of times, and then
    ``flush`` once. It calls ``handle`` for each event. It executes the effects that ``flush`` and
    ``handle`` return, in order.

    Args:
        endpoints: The replicas' addresses, as opaque strings. The first is tried first.
        rng: Generates nonces and backoff jitter.
        options: Limits and timeouts.

    Raises:
        ValueError: ``endpoints`` is empty.
    """

    def __init__(
        self, endpoints: Sequence[str], rng: Random, options: ClientOptions = ClientOptions()
    ) -> None:
        if not endpoints:
            raise ValueError("a client needs at least one endpoint")
        self._given = tuple(dict.fromkeys(endpoints))  # a duplicate would break the rotation
        self._endpoints = self._given  # the configured endpoints plus discovered ones
        self._rng = rng
        self._options = options
        self._seen_through: Slot = 0
        # Tokens below _flushed may be sent. The rest wait for flush().
        self._next_token = 1
        self._flushed = 1
        self._holds: list[int] = []  # ascending; commands from the first token on are not sent
        self._open: dict[int, _Request | _Query] = {}  # every token that has not ended
        self._deadlines: list[tuple[float, int, list[int]]] = []  # (time, start, [start, stop])
        self._late: list[ClientEffect] = []  # effects for the next flush() or handle()
        # Each request is either in _unsent, by token, or in its session's `sent`.
        self._unsent: dict[int, _Request] = {}
        self._urgent: dict[int, bool] = {}  # unsent urgent tokens, and whether holds apply to them
        self._unawaited = 0  # the last command whose caller did not wait for it
        self._session: _Session | None = None  # the session for new requests
        self._sessions: dict[SessionId, _Session] = {}  # also expired ones with open requests
        self._nonce = 0  # of the session being opened, or 0
        self._opening = False  # whether OpenSession was sent on this connection
        self._resend = False  # whether a numbered request may need to be sent on this connection
        self._submit_after = -math.inf  # after Overloaded, submit nothing before this time
        # Unfinished reads and watches, by token. Each is in exactly one of these three.
        self._unasked: dict[int, _Query] = {}
        self._reads: dict[int, _Query] = {}  # sent on this connection
        self._watches: dict[int, _Query] = {}  # sent on this connection
        self._unwatched: list[int] = []  # canceled watches whose CancelWatch is not yet sent
        self._ask_after = -math.inf  # after a refused read, send no read before this time
        self._at_limit_since = math.inf  # since when excess reads were retried without success
        # The connection.
        self._state = _ConnectionState.DISCONNECTED
        self._here = self._endpoints[0]  # the current endpoint, or the next to connect to
        self._position = 0  # the index in _endpoints of the last one tried
        self._dial_at = -math.inf
        self._quiet_since = -math.inf  # when the last message arrived, or the wait began
        self._probed_at = math.inf  # when a keepalive probe was sent since then
        self._feature = FEATURE  # the connected replica's highest feature level
        self._slept = 0.0  # this machine's total suspended time, as last reported
        self._leads = False  # whether the replica is presumed to lead; cleared by a refused read
        self._consecutive_failures = 0  # failed connections since the last response
        self._response_timeout_s = options.silence_timeout_s  # the current response timeout
        self._consecutive_redirects = 0  # consecutive redirects without progress
        self._last_failed = ""  # the last failed endpoint; redirects to it are ignored for a while
        self._last_failure = ""
        self._avoid_until = -math.inf
        self._obstacle = "no replica answered"  # why requests are delayed, for error messages
        self._answers: dict[type[ClientAnswer], Callable[[Any, float, list[ClientEffect]], None]]
        self._answers = {
            SessionOpened: self._handle_session_opened,
            Results: self._handle_results,
            Overloaded: self._handle_overloaded,
            ReadAnswer: self._handle_read_answer,
            FreshAnswer: self._handle_read_answer,
            StatusAnswer: self._handle_unasked,
            AdminAnswer: self._handle_unasked,
            SnapshotOffer: self._handle_unasked,
            SnapshotChunk: self._handle_unasked,
        }

    # --- public interface ---

    @property
    def seen_through(self) -> Slot:
        """The highest slot in any response so far."""
        return self._seen_through

    @property
    def room(self) -> int:
        """The number of further requests that ``requests_max`` allows."""
        return self._options.requests_max - len(self._open)

    @property
    def oldest(self) -> tuple[RequestName | None, str]:
        """The request name of the oldest sent, unfinished command (or None), and why it waits.

        Replicas can be queried for that name. They know nothing of a command that was not sent.
        """
        waiting = (request for each in self._sessions.values() for request in each.sent.values())
        oldest = min(waiting, key=_token_of, default=None)
        return None if oldest is None else oldest.name, self._obstacle

    def saw(self, slot: Slot) -> None:
        """Record a slot that another client has seen, so that session reads reflect it too."""
        self._seen_through = max(self._seen_through, slot)

    def move(self, endpoint: str, now: float) -> list[ClientEffect]:
        """Switch to another endpoint, and retry all unanswered requests there."""
        out = self._taken_late()
        self._leave(endpoint, now)
        return self._settle(now, out)

    def learn(self, endpoints: Sequence[str]) -> None:
        """Replace the discovered endpoints with the current members' addresses.

        The new order is: configured endpoints that are members, other members, and then configured
        endpoints that are not members. The last group is kept because the client may reach the
        members through a proxy, under other names. Endpoints discovered earlier are dropped, so
        that the list does not grow as members are replaced.
        """
        members = [each for each in dict.fromkeys(endpoints) if each]
        present = [each for each in self._given if each in members]
        others = [each for each in members if each not in present]
        gone = [each for each in self._given if each not in members]
        self._endpoints = (*present, *others, *gone)

    def submit(
        self, machine: str, commands: Sequence[bytes], deadline: float, awaited: bool = True
    ) -> range:
        """Queue commands to be applied exactly once each. The next ``flush`` sends them.

        They are normally applied in this order, but a failure may reorder them.

        Args:
            machine: The name of the state machine.
            commands: The arguments for its ``apply``.
            deadline: When unanswered commands end as Refused or Unknown. May be infinite.
            awaited: Whether the caller waits for the outcomes before it continues.

        Returns:
            One token per command. Each ends exactly once, unless it is canceled.

        Raises:
            ValueError: The name is too long.
        """
        check_name(machine)
        start = self._next_token
        tokens = range(start, start + len(commands))
        self._next_token = tokens.stop
        options = self._options
        entered, unsent = self._open, self._unsent
        if len(commands) > self.room and not self._fit_reserve(commands):
            self._late.extend([Ended(token, self._too_many()) for token in tokens])
            return tokens
        longest, token = options.command_bytes_max, start
        for given in commands:
            command = given if type(given) is bytes else bytes(given)  # the caller may reuse it
            if (size := len(command)) > longest:
                text = f"a command may have {longest} bytes, not {size}"
                self._late.append(Ended(token, Refused(text)))
            else:
                entered[token] = unsent[token] = _Request(token, machine, command, size)
                if not awaited:
                    self._unawaited = token
                elif command is not given and isinstance(given, Urgent):
                    self._expedite(unsent[token], isinstance(given, Handover))
            token += 1
        self._expect_by(deadline, start, token)
        return tokens

    def _fit_reserve(self, commands: Sequence[bytes]) -> bool:
        room = self.room + self._options.requests_max // _RESERVE
        return len(commands) <= room and all(isinstance(each, Urgent) for each in commands)

    def _expedite(self, request: _Request, is_handover: bool) -> None:
        if not (is_handover and self._unawaited in self._open):
            request.kind = UrgentSubmit
            self._urgent[request.token] = is_handover

    def read(
        self,
        level: Level,
        machine: str,
        query: bytes,
        deadline: float,
        at_least: Slot | None = None,
        max_age: int | None = None,
    ) -> int:
        """Queue a read of a state machine. The next ``flush`` sends it.

        Args:
            level: The consistency level.
            machine: The name of the state machine.
            query: The argument for its ``query``.
            deadline: When the read ends as Refused. May be infinite.
            at_least: The slot that a SESSION or bounded-staleness read must reflect. Defaults to
                the highest slot seen.
            max_age: The staleness bound in microseconds. Any replica may serve the read, from a
                state that reflects every write acknowledged at least that long before. 0 means
                linearizable. If set, it overrides ``level``.

        Returns:
            A token that ends as Done, Failed or Refused.

        Raises:
            ValueError: The name is too long.
        """
        return self.read_all(level, machine, (query,), deadline, at_least, max_age)[0]

    def read_all(
        self,
        level: Level,
        machine: str,
        queries: Sequence[bytes],
        deadline: float,
        at_least: Slot | None = None,
        max_age: int | None = None,
    ) -> range:
        """Queue several reads more efficiently than ``read`` does, and return their tokens."""
        check_name(machine)
        if at_least is None:
            at_least = self._seen_through if level is Level.SESSION or max_age else 0
        asked = enumerate(map(bytes, queries), self._next_token)
        if max_age is None:
            return self._ask([Read(n, level, machine, q, at_least) for n, q in asked], deadline)
        level = Level.LINEARIZABLE
        reads = [FreshRead(n, level, machine, q, at_least, max_age) for n, q in asked]
        return self._ask(reads, deadline)

    def watch(self, machine: str, query: bytes, deadline: float) -> int:
        """Queue a watch, which waits for a state machine event and survives reconnections.

        Args:
            machine: The name of the state machine.
            query: The argument for its ``watch``.
            deadline: When the watch ends as Refused. May be infinite.

        Returns:
            A token that ends as Done, Failed or Refused.

        Raises:
            ValueError: The name is too long.
        """
        check_name(machine)
        watch = Watch(self._next_token, machine, bytes(query), self._seen_through)
        return self._ask((watch,), deadline)[0]

    def cancel(self, token: int) -> None:
        """Cancel ``token``, so that it gets no outcome. A command may still be applied.

        Finished and unknown tokens are ignored.
        """
        entry = self._open.get(token)
        if entry is not None:
            self._forget(entry)

    def abandon(self, reason: str) -> list[ClientEffect]:
        """End every operation now: as Unknown if it may have been applied, or else as Refused."""
        out = self._taken_late()
        for entry in list(self._open.values()):
            if isinstance(entry, _Request) and (entry.frame or entry.doubtful):
                self._end(entry, Unknown(f"it was sent, and then {reason}", entry.name), out)
            else:
                self._end(entry, Refused(reason), out)
        return out

    def hold_commands(self) -> int:
        """Keep later commands unsent until the result is passed to ``release_commands``."""
        self._holds.append(self._next_token)
        return self._next_token

    def release_commands(self, hold: int) -> None:
        """End a hold. The next ``flush`` sends the commands that no other hold delays."""
        self._holds.remove(hold)

    def flush(self, now: float, slept: float = 0.0) -> list[ClientEffect]:
        """Send the queued operations. Consecutive commands for one machine share a Submit.

        Args:
            now: Monotonic seconds. This clock may stop while the machine is suspended.
            slept: The total suspended time that ``now`` did not count, in seconds.
        """
        self._flushed, self._slept = self._next_token, slept
        return self._settle(now, self._taken_late())

    def handle(self, event: ClientEvent, now: float, slept: float = 0.0) -> list[ClientEffect]:
        """Handle an event and return the effects in order. The clocks are as for ``flush``."""
        self._slept = slept
        out = self._taken_late()
        match event:
            case Answered(message=Redirect(), leader_url=leader_url):
                self._handle_redirect(leader_url, now)
            case Answered(message=message):
                self._quiet_since, self._probed_at = now, math.inf
                self._consecutive_failures = 0
                self._answers[type(message)](message, now, out)
            case ReadsAnswered(messages=messages):
                self._quiet_since, self._probed_at = now, math.inf
                self._consecutive_failures = 0
                for message in messages:
                    self._handle_read_answer(message, now, out)
            case Connected(endpoint=endpoint, feature=feature):
                self._feature = feature
                self._handle_connected(endpoint, now)
            case Disconnected(endpoint=endpoint, why=why):
                if endpoint == self._here and self._state is not _ConnectionState.DISCONNECTED:
                    self._try_next(now, why)
            case DeadlinePassed():
                pass  # Timers are checked after every event.
            case _:
                assert_never(event)
        return self._settle(now, out)

    def next_deadline(self) -> float:
        """Return when the next ``DeadlinePassed`` event is due, or infinity if none is."""
        due = self._deadlines[0][0] if self._deadlines else math.inf
        if self._state is _ConnectionState.DISCONNECTED:
            return min(due, self._dial_at) if self._open else due
        if self._state is _ConnectionState.UP:
            # _settle() has already reset any expired pause to -inf.
            for pause in (self._submit_after, self._ask_after):
                if pause != -math.inf:
                    due = min(due, pause)
        answer_due = self._answer_due()
        return min(due, self._silent_at(answer_due), self._probe_at(answer_due))

    # --- responses ---

    def _handle_session_opened(
        self, message: SessionOpened, now: float, out: list[ClientEffect]
    ) -> None:
        if not self._nonce or message.nonce != self._nonce:
            return  # A response to a duplicate OpenSession. One session is enough.
        if message.session in self._sessions:
            return  # Invalid: this session's request numbers are already in use.
        self._nonce, self._opening = 0, False
        self._session = self._sessions[message.session] = _Session(message.session)
        self._progressed()

    def _handle_results(self, message: Results, now: float, out: list[ClientEffect]) -> None:
        session = self._sessions.get(message.session)
        if session is None:
            return
        self._progressed()
        sent, entered = session.sent, self._open
        expired: dict[int, _Request] = {}
        for number, status, slot, data in message.results:
            request = sent.get(number)
            if request is None:
                continue  # Already ended: a duplicate response, or one after the deadline.
            if status in _APPLIED:
                token = request.token
                del sent[number], entered[token]
                out.append(Ended(token, _APPLIED[status](slot, data)))
            elif request.frame or request.doubtful:
                self._not_applied(request, status, _text(data), expired, out)
        self._seen_through = max([self._seen_through, *[slot for _, _, slot, _ in message.results]])
        if expired:
            self._unsent = expired | self._unsent
        self._retire(session)

    def _not_applied(
        self,
        request: _Request,
        status: int,
        reason: str,
        expired: dict[int, _Request],
        out: list[ClientEffect],
    ) -> None:
        """Handle a rejected attempt. If an earlier attempt is in doubt, the outcome is Unknown."""
        session = request.session
        assert session is not None
        if status == Status.EXPIRED and session is self._session:
            self._session = None
        if request.doubtful:
            why = f"an earlier attempt had no answer; now: {reason}"
            self._end(request, Unknown(why, request.name), out)
        elif status == Status.EXPIRED:
            del session.sent[request.number]
            request.session, request.number, request.frame = None, 0, 0
            expired[request.token] = request
        else:
            self._end(request, Refused(reason), out)

    def _handle_overloaded(self, message: Overloaded, now: float, out: list[ClientEffect]) -> None:
        first = message.first
        if first == 0:
            if not self._opening or message.session != self._nonce:
                return
            self._opening = False
        elif not self._take_back(message.session, first):
            return
        self._obstacle = message.reason
        hint = min(message.retry_after_ms / 1000, self._options.backoff_max_s)
        self._submit_after = max(self._submit_after, now + max(hint, self._pause(0)))

    def _take_back(self, session_id: SessionId, first: RequestNumber) -> bool:
        """Mark the Submit that starts at ``first`` for resending. Return whether it was found."""
        session = self._sessions.get(session_id)
        if session is None:
            return False
        found = False
        for number in range(max(first, session.acked_through + 1), session.following):
            request = session.sent.get(number)
            if request is None:
                continue
            if request.frame != first:
                break
            request.frame = 0
            found = self._resend = True
        return found

    def _handle_read_answer(self, message: ReadAnswer, now: float, out: list[ClientEffect]) -> None:
        token, status = message.number, message.status
        if token == _KEEPALIVE:
            self._response_timeout_s = self._options.silence_timeout_s
            return
        if status not in _APPLIED:
            self._handle_refused_query(token, _text(message.data), now, out)
            return
        pending = (
            self._reads.pop(token, None)
            or self._watches.pop(token, None)
            or self._unasked.pop(token, None)  # it was requeued, but this response is still valid
        )
        if pending is None:
            return
        asked = pending.message
        linearizable = isinstance(asked, Read) and asked.level is _LINEARIZABLE
        if linearizable and not isinstance(message, FreshAnswer):
            self._progressed()
        if pending.reason:
            self._at_limit_since = math.inf  # retrying at this replica works
        self._response_timeout_s = self._options.silence_timeout_s
        if message.slot > self._seen_through:
            self._seen_through = message.slot
        del self._open[token]
        outcome = _APPLIED[status](message.slot, message.data)
        if isinstance(asked, FreshRead) and isinstance(outcome, Done):
            told = message.age / 1e6 if isinstance(message, FreshAnswer) else 0.0
            outcome.age = told + now + self._slept - pending.sent_at
        out.append(Ended(token, outcome))

    def _handle_refused_query(
        self, token: int, reason: str, now: float, out: list[ClientEffect]
    ) -> None:
        """Retry a linearizable read. End any other read or watch as Refused."""
        pending = self._reads.get(token) or self._watches.get(token)
        if pending is None:
            return
        asked = pending.message
        if not isinstance(asked, Read) or asked.level is not _LINEARIZABLE:
            del (self._reads if isinstance(asked, Read) else self._watches)[token]
            del self._open[token]
            out.append(Ended(token, Refused(reason)))
            return
        pending.reason = reason
        is_scheduled = self._ask_after != -math.inf
        stays = is_scheduled or self._is_worth_retrying_here(pending, now)
        self._unasked[token] = self._reads.pop(token)
        if not stays:
            self._leave(self._next_endpoint(), now + self._pause(0))
        elif not is_scheduled:
            self._ask_after = now + self._pause(0)

    def _is_worth_retrying_here(self, refused: _Query, now: float) -> bool:
        """Decide whether to keep the connection after a refused read, and count the refusal."""
        if refused is next(iter(self._reads.values())):
            # The leader may just be busy. Fail over only if it refuses again without progress.
            leads, self._leads = self._leads, False
            return leads
        # The replica admitted earlier reads, so it is probably at ``Limits.reads_max``. Failing
        # over would discard them, and the next replica would refuse in the same way.
        self._at_limit_since = min(self._at_limit_since, now)
        if now < self._at_limit_since + self._response_timeout_s:
            return True
        self._back_off_timeout()
        return False

    def _handle_unasked(self, message: ClientAnswer, now: float, out: list[ClientEffect]) -> None:
        """Ignore a response to a kind of request that this client never sends."""

    def _handle_redirect(self, leader_url: str | None, now: float) -> None:
        if self._state is not _ConnectionState.UP:
            return  # From the previous connection, whose redirect was already followed.
        self._consecutive_failures = 0
        if leader_url is None:
            self._obstacle = "no replica led"
        elif leader_url == self._last_failed and self._last_failure:
            self._obstacle = f"the leader could not be used: {self._last_failure}"
        else:
            self._obstacle = f"the leader, said to be at {leader_url}, did not take it"
        if leader_url in (None, self._here) or (
            leader_url == self._last_failed and now < self._avoid_until
        ):
            target, at_once = self._next_endpoint(), False
        else:
            assert leader_url is not None
            target, at_once = leader_url, self._consecutive_redirects == 0
        self._consecutive_redirects += 1
        self._leave(target, now if at_once else now + self._pause(0))

    # --- connection management ---

    def _handle_connected(self, endpoint: str, now: float) -> None:
        if endpoint == self._here and self._state is _ConnectionState.CONNECTING:
            self._state = _ConnectionState.UP
            self._leads = True
            self._quiet_since, self._probed_at = now, math.inf

    def _progressed(self) -> None:
        """Reset the retry state after a response that only a leader sends."""
        self._leads = True
        self._consecutive_redirects = 0
        self._response_timeout_s = self._options.silence_timeout_s
        self._obstacle = "too much was waiting before it"

    def _answer_due(self) -> float:
        """Return when the response timeout expires, or infinity if no response is due."""
        quiet = self._quiet_since
        if self._state is _ConnectionState.CONNECTING:
            return quiet + self._options.silence_timeout_s
        if self._state is _ConnectionState.UP and self._reads:
            return quiet + self._response_timeout_s
        if self._state is _ConnectionState.UP and (self._opening or self._awaits_results()):
            return max(quiet, self._submit_after) + self._response_timeout_s
        return math.inf

    def _awaits_results(self) -> bool:
        """Whether a numbered request has not ended."""
        return any(map(_sent, self._sessions.values()))

    def _silent_at(self, answer_due: float) -> float:
        """Return when a silent connection is abandoned, or infinity if never."""
        if answer_due == math.inf and self._watches:
            return self._probed_at + self._half_watch_silence_s
        return answer_due

    def _probe_at(self, answer_due: float) -> float:
        """Return when to send a keepalive probe, or infinity if none is needed."""
        if answer_due == math.inf and self._watches and self._probed_at == math.inf:
            return self._quiet_since + self._half_watch_silence_s
        return math.inf

    @property
    def _half_watch_silence_s(self) -> float:
        return max(self._options.watch_silence_timeout_s, self._response_timeout_s) / 2

    def _back_off_timeout(self) -> None:
        """Double the response timeout, with jitter, up to ``silence_timeout_max_s``.

        A timeout may mean that the whole cluster is overloaded, so the next replica gets more time.
        """
        options = self._options
        longest = min(2.0 * self._response_timeout_s, options.silence_timeout_max_s)
        spread = longest * (1.0 - self._rng.random() / 2)
        self._response_timeout_s = max(spread, options.silence_timeout_s)

    def _try_next(self, now: float, why: str = "") -> None:
        """Fail over to the next endpoint: immediately the first time, then with backoff."""
        failures = self._consecutive_failures
        self._consecutive_failures += 1
        self._obstacle = "no replica answered"
        self._last_failed, self._last_failure = self._here, why
        self._avoid_until = now + self._options.silence_timeout_s
        pause = self._pause((failures - 1) // len(self._endpoints)) if failures else 0.0
        self._leave(self._next_endpoint(), now + pause)

    def _next_endpoint(self) -> str:
        if self._here in self._endpoints:
            self._position = self._endpoints.index(self._here)
        self._position = (self._position + 1) % len(self._endpoints)
        return self._endpoints[self._position]

    def _pause(self, doublings: int) -> float:
        options = self._options
        longest = min(options.backoff_min_s * 2.0 ** min(doublings, 32), options.backoff_max_s)
        return longest * (1.0 - self._rng.random() / 2)

    def _leave(self, endpoint: str, dial_at: float) -> None:
        """Abandon the connection. Its unanswered commands are permanently in doubt."""
        for session in self._sessions.values():
            for request in session.sent.values():
                if request.frame:
                    request.doubtful = True
                    request.frame = 0
        self._resend = True
        self._opening = False
        self._unasked = self._reads | self._watches | self._unasked
        self._reads, self._watches = {}, {}
        self._unwatched.clear()
        self._submit_after = self._ask_after = -math.inf
        self._at_limit_since = math.inf
        self._leads = False
        self._state = _ConnectionState.DISCONNECTED
        self._here = endpoint
        self._dial_at = dial_at

    # --- timers and bookkeeping ---

    def _taken_late(self) -> list[ClientEffect]:
        out, self._late = self._late, []
        return out

    def _settle(self, now: float, out: list[ClientEffect]) -> list[ClientEffect]:
        """Perform all work that is due. This runs after every event."""
        self._expire(now, out)
        answer_due = self._answer_due()
        if now >= self._silent_at(answer_due):
            if self._state is _ConnectionState.UP and now >= answer_due:
                self._back_off_timeout()
            self._try_next(now)
        if self._state is _ConnectionState.UP:
            idle, unwatched = answer_due == math.inf, not self._watches
            self._send(now, out)
            if idle and (unwatched or self._answer_due() != math.inf):
                # No response was due until now, so the silence does not count.
                self._quiet_since, self._probed_at = now, math.inf
            elif now >= self._probe_at(self._answer_due()):
                self._probed_at = now
                out.append(Transmit(Read(_KEEPALIVE, Level.LOCAL, "", b"", 0)))
        elif self._state is _ConnectionState.DISCONNECTED and self._open and now >= self._dial_at:
            self._state = _ConnectionState.CONNECTING
            self._quiet_since = now
            out.append(Connect(self._here))
        return out

    def _expire(self, now: float, out: list[ClientEffect]) -> None:
        """End the operations whose deadline has passed, and drop obsolete deadlines."""
        heap, entered = self._deadlines, self._open
        while heap:
            deadline, _, tokens = heap[0]
            start, stop = tokens
            while start < stop and start not in entered:
                start += 1
            tokens[0] = start
            if start < stop and deadline > now:
                return
            heappop(heap)
            for token in range(start, stop):
                entry = entered.get(token)
                if entry is not None:
                    self._end(entry, self._overdue(entry), out)

    def _overdue(self, entry: _Request | _Query) -> Refused | Unknown:
        if isinstance(entry, _Query):
            return Refused(entry.reason or f"no answer before the deadline: {self._obstacle}")
        if entry.frame or entry.doubtful:
            return Unknown("it was sent, and no answer came before the deadline", entry.name)
        return Refused(f"it was not taken before the deadline: {self._obstacle}")

    def _end(self, entry: _Request | _Query, outcome: Outcome, out: list[ClientEffect]) -> None:
        self._forget(entry)
        out.append(Ended(entry.token, outcome))

    def _forget(self, entry: _Request | _Query) -> None:
        token = entry.token
        del self._open[token]
        if isinstance(entry, _Query):
            self._unasked.pop(token, None)
            self._reads.pop(token, None)
            if self._watches.pop(token, None) is not None:
                self._unwatched.append(token)
            return
        if entry.session is None:
            del self._unsent[token]
            self._urgent.pop(token, None)
        else:
            del entry.session.sent[entry.number]
            self._retire(entry.session)

    def _retire(self, session: _Session) -> None:
        """Forget an expired session once it has no unfinished requests."""
        if session is not self._session and not session.sent:
            self._sessions.pop(session.id, None)

    def _expect_by(self, deadline: float, start: int, stop: int) -> None:
        if deadline == math.inf:
            return
        heap, entered = self._deadlines, self._open
        if len(heap) > 2 * len(entered) + 64:
            # Most heap entries are for finished tokens, stuck behind an unfinished token's entry.
            heap[:] = [due for due in heap if any(token in entered for token in range(*due[2]))]
            heapify(heap)
        heappush(heap, (deadline, start, [start, stop]))

    def _ask(self, messages: Sequence[Read | Watch], deadline: float) -> range:
        """Queue reads or watches, numbered with the next tokens. Refuse those over the limits."""
        tokens = range(self._next_token, self._next_token + len(messages))
        self._next_token = tokens.stop
        room, entered, unasked = max(self.room, 0), self._open, self._unasked
        longest = self._options.query_bytes_max
        for message in messages[:room]:
            if len(message.query) > longest:
                text = f"a query may have {longest} bytes, not {len(message.query)}"
                self._late.append(Ended(message.number, Refused(text)))
            else:
                entered[message.number] = unasked[message.number] = _Query(message)
        for token in tokens[room:]:
            self._late.append(Ended(token, self._too_many()))
        if room:
            self._expect_by(deadline, tokens.start, tokens.stop)
        return tokens

    def _too_many(self) -> Refused:
        most = self._options.requests_max
        return Refused(f"a client may have {most} requests under way, and these would be more")

    # --- sending ---

    def _send(self, now: float, out: list[ClientEffect]) -> None:
        if self._unwatched:
            out.extend([Transmit(CancelWatch(token)) for token in self._unwatched])
            self._unwatched.clear()
        if now >= self._ask_after:
            self._ask_after = -math.inf
            if self._unasked:
                self._send_queries(now, out)
        if now >= self._submit_after:
            self._submit_after = -math.inf
            self._send_requests(out)
        if self._urgent and self._session is not None:
            self._send_urgent(self._session, out)

    def _send_queries(self, now: float, out: list[ClientEffect]) -> None:
        left: dict[int, _Query] = {}
        for token, pending in self._unasked.items():
            if token >= self._flushed:
                left[token] = pending
                continue
            message = pending.message
            (self._reads if isinstance(message, Read) else self._watches)[token] = pending
            pending.sent_at = now + self._slept
            if isinstance(message, FreshRead) and self._feature < FEATURE_AGES:
                message = Read(token, message.level, message.machine, message.query, 0)
            out.append(Transmit(message))
        self._unasked = left

    def _send_requests(self, out: list[ClientEffect]) -> None:
        if self._resend:
            self._resend = False
            for session in self._sessions.values():
                unanswered = [r for r in session.sent.values() if not r.frame]
                self._transmit(session, unanswered, out)
        below = min(self._flushed, self._holds[0]) if self._holds else self._flushed
        if next(iter(self._unsent), below) >= below:
            return
        if self._session is not None:
            self._transmit(self._session, self._number(self._session, below), out)
        elif not self._opening:
            self._opening = True
            self._nonce = self._nonce or 1 + self._rng.getrandbits(62)
            out.append(Transmit(OpenSession(self._nonce)))

    def _send_urgent(self, session: _Session, out: list[ClientEffect]) -> None:
        """Send the urgent commands that the window, a hold or backpressure has left unsent."""
        window = self._options.window_max
        last = session.acked_through + window + window // _RESERVE
        below = min([self._flushed, *self._holds[:1]])
        taken: list[_Request] = []
        for token, is_held in list(self._urgent.items()):
            if token not in self._unsent:
                del self._urgent[token]
            elif token < (below if is_held else self._flushed) and session.following <= last:
                del self._urgent[token]
                request = session.sent[session.following] = self._unsent.pop(token)
                request.session, request.number = session, session.following
                request.offset = session.offset
                session.following += 1
                taken.append(request)
        self._transmit(session, taken, out)

    def _number(self, session: _Session, below: int) -> list[_Request]:
        """Assign request numbers to the commands below a token, as far as the window allows."""
        unsent, sent = self._unsent, session.sent
        number, offset, acked_through = session.following, session.offset, session.acked_through
        room = self._options.window_max - (number - 1 - acked_through)
        window_end = (sent[acked_through + 1].offset if sent else offset) + WINDOW_BYTES
        taken: list[_Request] = []
        for token, request in islice(unsent.items(), max(room, 0)):
            if token >= below or offset >= window_end:
                break
            request.session = session
            request.number = number
            request.offset = offset
            sent[number] = request
            number += 1
            offset += request.size
            taken.append(request)
        session.following, session.offset = number, offset
        if len(taken) == len(unsent):
            unsent.clear()
        else:
            for request in taken:
                del unsent[request.token]
        return taken

    def _transmit(
        self, session: _Session, requests: list[_Request], out: list[ClientEffect]
    ) -> None:
        """Send numbered requests in ascending order, in as few Submits as the limits allow."""
        if not requests:
            return
        options, acked_through = self._options, session.acked_through
        commands: list[bytes] = []
        first = following = room = 0
        machine, kind = "", Submit
        if self._feature < FEATURE_URGENT:
            for request in requests:
                request.kind = Submit
        for request in requests:
            number, size = request.number, request.size
            if (
                number != following
                or size > room
                or request.machine != machine
                or request.kind is not kind
                or len(commands) == options.submission_commands_max
            ):
                if commands:
                    submit = kind(session.id, first, acked_through, machine, tuple(commands))
                    out.append(Transmit(submit))
                commands, first, machine, kind = [], number, request.machine, request.kind
                room = options.submission_bytes_max
            commands.append(request.command)
            request.frame = first
            room -= size
            following = number + 1
        out.append(Transmit(kind(session.id, first, acked_through, machine, tuple(commands))))


def check_name(machine: str) -> None:
    """Raise ValueError if the state machine name is too long."""
    if len(machine) > MACHINE_NAME_LENGTH_MAX:
        raise ValueError(
            f"a state machine's name has at most {MACHINE_NAME_LENGTH_MAX} characters:"
            f" {machine[:40]!r}..."
        )


def _text(data: bytes) -> str:
    return data.decode(errors="replace")
