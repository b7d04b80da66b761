"""The pure client: what a program asks of a cluster, as events in and effects out.

Owns tokens, the session, request numbers, what was sent on which attempt, and the choice of the
endpoint to talk to. Must never know of sockets, bytes on the wire, tasks or clocks: ``now`` and the
random numbers are arguments. Guards the client's half of exactly once:

- a number stands for one command of its session, for ever;
- a token ends once, with one of four outcomes: Done or Failed (it was applied), Refused (it was
  not and never will be), Unknown (nobody can say);
- Refused only if no attempt is in doubt. An attempt is in doubt from the moment it leaves until
  an answer to it says that it was not taken; if its connection went first, it is so for ever.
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
from paxos.core.config import FEATURE, FEATURE_AGES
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
    Watch,
)

if TYPE_CHECKING:
    from random import Random


MACHINE_NAME_LENGTH_MAX = 255
"""The longest name of a state machine, in characters."""


_SIGN_OF_LIFE = 0
"""Number of a read that only asks whether anybody is there: below every token."""


# Plain numbers: comparing members of an enumeration costs several times as much, per command.
_DONE, _FAILED = Status.DONE.value, Status.FAILED.value

_APPLIED = (_DONE, _FAILED)

_LINEARIZABLE = Level.LINEARIZABLE


_sent = attrgetter("sent")

_token_of = attrgetter("token")


@dataclass(frozen=True, slots=True)
class ClientOptions:
    """Bounds and durations of one client. Sizes are in bytes, durations in seconds.

    Attributes:
        command_bytes_max: A longer command is refused before it leaves.
        requests_max: Requests, reads and watches not yet ended. What would be over it is refused
            before it leaves.
        window_max: Request numbers given out above ``acked_through``. Well below the replicas'
            ``session_requests_max``, so that they never have to refuse.
        submission_commands_max: Commands in one Submit. A leader gives slots to whole Submits, so
            few of them keep others waiting less; hardly more are cheaper.
        submission_bytes_max: Bytes of commands in one Submit, unless a single one is longer.
        backoff_min_s: The first pause before trying elsewhere is this long, less up to half.
        backoff_max_s: No pause is longer. Each round over all endpoints in vain doubles it.
        silence_timeout_s: A connection on which an answer is due and nothing at all was heard for
            this long is given up, and so is a dial.
        watch_silence_timeout_s: The same while only watches wait, which may well have nothing to
            tell: after half of it the replica is asked for a sign of life, which any gives at once.
            It is what finds a replica that hangs, or a connection that died without a word.
        silence_timeout_max_s: Who asks again sooner than a slow cluster can answer makes it slower
            still. So a connection given up although it was up makes the next one last up to twice
            as long, but no longer than this, and what ends a request or read with an answer makes
            it ``silence_timeout_s`` again.
        query_bytes_max: A longer query of a read or watch is refused before it is sent. The default
            leaves room in a frame for the other fields.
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


# --- what a client remembers --------------------------------------------------------------------


class _Session:
    """A session, and what is numbered in it."""

    __slots__ = ("following", "id", "sent")

    def __init__(self, session: SessionId) -> None:
        self.id = session
        self.following: RequestNumber = 1
        """The next number to give out."""
        self.sent: dict[RequestNumber, _Request] = {}
        """Every request that was numbered and has not ended, by rising number. Each has left."""

    @property
    def acked_through(self) -> RequestNumber:
        """Everything at or below it has ended."""
        return next(iter(self.sent), self.following) - 1


class _Request:
    """One command. ``frame`` and ``doubtful`` are what is known of its attempts."""

    __slots__ = ("command", "doubtful", "frame", "machine", "number", "session", "token")

    def __init__(self, token: int, machine: str, command: bytes) -> None:
        self.token = token
        self.machine = machine
        self.command = command
        self.session: _Session | None = None
        self.number: RequestNumber = 0
        self.frame: RequestNumber = 0
        """First number of the Submit it left in, while that is unanswered on this connection."""
        self.doubtful = False
        """Whether an attempt was still unanswered when its connection went."""

    @property
    def name(self) -> RequestName | None:
        """What names it, once it has a number."""
        return None if self.session is None else RequestName(self.session.id, self.number)


class _Question:
    """One read or watch; its token is its number on the wire."""

    __slots__ = ("message", "reason", "sent_at", "token")

    def __init__(self, message: Read | Watch) -> None:
        self.token = message.number
        self.message = message
        self.reason = ""
        """Why it was refused last, if it was and is to be asked again."""
        self.sent_at = 0.0
        """When it left over the present connection, on a clock that runs while machines sleep."""


class _Link(Enum):
    """Where the client stands with its connection."""

    AWAY = "away"
    """None. ``_here`` is dialled at ``_dial_at``, if there is anything to ask by then."""
    DIALLING = "dialling"
    UP = "up"


class Client:
    """A client of one cluster, without I/O.

    The shell calls ``submit``, ``read``, ``watch`` and ``cancel`` whenever it likes, then
    ``flush`` once; it calls ``handle`` for each event, and carries out in order what both return.

    Args:
        endpoints: Where replicas listen, opaque; the first is tried first.
        rng: Draws nonces, and spreads pauses.
        options: Bounds and durations.

    Raises:
        ValueError: No endpoints.
    """

    def __init__(
        self, endpoints: Sequence[str], rng: Random, options: ClientOptions = ClientOptions()
    ) -> None:
        if not endpoints:
            raise ValueError("a client needs at least one endpoint")
        self._given = tuple(dict.fromkeys(endpoints))  # twice in the ring, one hides the next
        self._endpoints = self._given  # where to look: what was given, then what was learned
        self._rng = rng
        self._options = options
        self._seen_through: Slot = 0
        # Tokens. Those below _flushed may leave, the rest wait for flush().
        self._next_token = 1
        self._flushed = 1
        self._open: dict[int, _Request | _Question] = {}  # every token that has not ended
        self._deadlines: list[tuple[float, int, list[int]]] = []  # heap: when, start, [start, stop]
        self._late: list[ClientEffect] = []  # effects of calls that return none: told next
        # Requests. A request stands in _unsent, by token, or in its session's `sent`.
        self._unsent: dict[int, _Request] = {}
        self._session: _Session | None = None  # where new numbers come from
        self._sessions: dict[SessionId, _Session] = {}  # that, and expired ones with requests
        self._nonce = 0  # of the session that is being opened; 0 for none
        self._opening = False  # whether that was asked for on this connection
        self._resend = False  # whether a numbered request may be missing on this connection
        self._submit_after = -math.inf  # a replica is overloaded: nothing leaves before
        # Reads and watches that have not ended, by token: each in one of three.
        self._unasked: dict[int, _Question] = {}
        self._reads: dict[int, _Question] = {}  # asked on this connection
        self._watches: dict[int, _Question] = {}  # asked on this connection
        self._unwatched: list[int] = []  # cancelled, and not yet told to this connection's replica
        self._ask_after = -math.inf  # a replica refused a read: nothing is asked before
        # The connection.
        self._link = _Link.AWAY
        self._here = self._endpoints[0]  # the endpoint of the connection, or the next to dial
        self._position = 0  # where in _endpoints the last one tried stands
        self._dial_at = -math.inf
        self._quiet_since = -math.inf  # when something was last heard, or first waited for
        self._called_at = math.inf  # when a sign of life was asked for since then
        self._feature = FEATURE  # what the replica there understands
        self._slept = 0.0  # how long this machine has slept, as told last
        self._leads = False  # whether to believe that it leads: till it refuses, or answers again
        self._setbacks = 0  # connections in a row on which nothing was heard
        self._patience_s = options.silence_timeout_s  # how long silence is borne, once connected
        self._bounces = 0  # times in a row a replica sent us elsewhere, and nothing was done
        self._shunned = ""  # the endpoint that failed last; until then a hint to it is not followed
        self._shunned_why = ""
        self._shunned_until = -math.inf
        self._obstacle = "no replica answered"  # what stands in the way, for a person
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

    # --- what a program asks --------------------------------------------------------------------

    @property
    def seen_through(self) -> Slot:
        """The highest slot of any answer so far."""
        return self._seen_through

    @property
    def room(self) -> int:
        """How many more requests there may be."""
        return self._options.requests_max - len(self._open)

    @property
    def oldest(self) -> tuple[RequestName | None, str]:
        """The command that has waited longest, if one that has left does, and what is in the way.

        Replicas can be asked about it. Of one that has not left they know nothing.
        """
        waiting = (request for each in self._sessions.values() for request in each.sent.values())
        oldest = min(waiting, key=_token_of, default=None)
        return None if oldest is None else oldest.name, self._obstacle

    def saw(self, slot: Slot) -> None:
        """Note what another client of the same program has seen: session reads reflect it too."""
        self._seen_through = max(self._seen_through, slot)

    def move(self, endpoint: str, now: float) -> list[ClientEffect]:
        """Leave the present connection for another endpoint, with all that waits for an answer."""
        out = self._taken_late()
        self._leave(endpoint, now)
        return self._settle(now, out)

    def learn(self, endpoints: Sequence[str]) -> None:
        """Hear where the replicas are now: those given at first, as they were given, then others.

        What was learned before is forgotten, so that a client follows a cluster whose members come
        and go for years. Where none is any more is tried last: the cluster may have other names for
        its members than this client, which reaches them through a proxy.
        """
        members = [each for each in dict.fromkeys(endpoints) if each]
        present = [each for each in self._given if each in members]
        others = [each for each in members if each not in present]
        gone = [each for each in self._given if each not in members]
        self._endpoints = (*present, *others, *gone)

    def submit(self, machine: str, commands: Sequence[bytes], deadline: float) -> range:
        """Have commands applied, each exactly once. They leave with the next ``flush``.

        In quiet times they are applied in this order; across a failure they may not be.

        Args:
            machine: Name of the state machine.
            commands: What its ``apply`` gets.
            deadline: When each that has no answer ends Refused or Unknown; may be infinite.

        Returns:
            One token for each command. Each will end once, unless it is cancelled.

        Raises:
            ValueError: The name is too long.
        """
        check_name(machine)
        start = self._next_token
        tokens = range(start, start + len(commands))
        self._next_token = tokens.stop
        options = self._options
        entered, unsent = self._open, self._unsent
        if len(commands) > self.room:
            self._late.extend([Ended(token, self._too_many()) for token in tokens])
            return tokens
        longest, token = options.command_bytes_max, start
        for command in commands:
            if len(command) > longest:
                text = f"a command may have {longest} bytes, not {len(command)}"
                self._late.append(Ended(token, Refused(text)))
            else:
                entered[token] = unsent[token] = _Request(token, machine, command)
            token += 1
        self._expect_by(deadline, start, token)
        return tokens

    def read(
        self,
        level: Level,
        machine: str,
        query: bytes,
        deadline: float,
        at_least: Slot | None = None,
        max_age: int | None = None,
    ) -> int:
        """Ask a state machine. The question leaves with the next ``flush``.

        Args:
            level: How fresh the answer must be.
            machine: Name of the state machine.
            query: What its ``query`` gets.
            deadline: When it ends Refused; may be infinite.
            at_least: The slot that a SESSION read must reflect, or one of a bounded age; the
                highest seen if None.
            max_age: Any replica may answer, from a state that reflects all that was acknowledged so
                many microseconds before; 0 is linearizable. ``level`` then says nothing more.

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
        """Do as ``read`` does for each of several queries, and cheaper; return their tokens."""
        check_name(machine)
        if at_least is None:
            at_least = self._seen_through if level is Level.SESSION or max_age else 0
        asked = enumerate(queries, self._next_token)
        if max_age is None:
            return self._ask([Read(n, level, machine, q, at_least) for n, q in asked], deadline)
        level = Level.LINEARIZABLE
        reads = [FreshRead(n, level, machine, q, at_least, max_age) for n, q in asked]
        return self._ask(reads, deadline)

    def watch(self, machine: str, query: bytes, deadline: float) -> int:
        """Wait until a state machine has something to tell, however often the connection changes.

        Args:
            machine: Name of the state machine.
            query: What its ``watch`` gets.
            deadline: When it ends Refused; may be infinite.

        Returns:
            A token that ends as Done, Failed or Refused.

        Raises:
            ValueError: The name is too long.
        """
        check_name(machine)
        watch = Watch(self._next_token, machine, query, self._seen_through)
        return self._ask((watch,), deadline)[0]

    def cancel(self, token: int) -> None:
        """Stop waiting: nothing more is said of ``token``. A command may be applied all the same.

        A token that has ended, or never was, is no error.
        """
        entry = self._open.get(token)
        if entry is not None:
            self._forget(entry)

    def flush(self, now: float, slept: float = 0.0) -> list[ClientEffect]:
        """Send what was asked since the last time: one Submit for each run of one machine.

        Args:
            now: Seconds on a clock that may stand still while the machine sleeps.
            slept: How long it has slept so far, in seconds, as ``now`` did not count it.
        """
        self._flushed, self._slept = self._next_token, slept
        return self._settle(now, self._taken_late())

    def handle(self, event: ClientEvent, now: float, slept: float = 0.0) -> list[ClientEffect]:
        """Take in what happened; return what is to be done, in order. Clocks are as for flush."""
        self._slept = slept
        out = self._taken_late()
        match event:
            case Answered(message=Redirect(), leader_url=leader_url):
                self._handle_redirect(leader_url, now)
            case Answered(message=message):
                self._quiet_since, self._called_at = now, math.inf
                self._setbacks = 0
                self._answers[type(message)](message, now, out)
            case ReadsAnswered(messages=messages):
                self._quiet_since, self._called_at = now, math.inf
                self._setbacks = 0
                for message in messages:
                    self._handle_read_answer(message, now, out)
            case Connected(endpoint=endpoint, feature=feature):
                self._feature = feature
                self._handle_connected(endpoint, now)
            case Disconnected(endpoint=endpoint, why=why):
                if endpoint == self._here and self._link is not _Link.AWAY:
                    self._try_next(now, why)
            case DeadlinePassed():
                pass  # What is due is looked for after every event.
            case _:
                assert_never(event)
        return self._settle(now, out)

    def next_deadline(self) -> float:
        """When to call ``handle(DeadlinePassed(), ...)`` at the latest; infinite if never."""
        due = self._deadlines[0][0] if self._deadlines else math.inf
        if self._link is _Link.AWAY:
            return min(due, self._dial_at) if self._open else due
        if self._link is _Link.UP:
            # A pause that is over has been set back to "none" by the last settling.
            for pause in (self._submit_after, self._ask_after):
                if pause != -math.inf:
                    due = min(due, pause)
        answer_due = self._answer_due()
        return min(due, self._silent_at(answer_due), self._call_at(answer_due))

    # --- answers --------------------------------------------------------------------------------

    def _handle_session_opened(
        self, message: SessionOpened, now: float, out: list[ClientEffect]
    ) -> None:
        if not self._nonce or message.nonce != self._nonce:
            return  # The answer to an earlier sending of the same wish: one session is enough.
        if message.session in self._sessions:
            return  # Nonsense: its numbers have been used.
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
                continue  # It has ended: a second answer, or one after the deadline.
            if status in _APPLIED:
                token = request.token
                del sent[number], entered[token]
                outcome = Done(slot, data) if status == _DONE else Failed(slot, _text(data))
                out.append(Ended(token, outcome))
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
        """One attempt was not applied. Only if it was the only one does that say anything."""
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
        """Note that the Submit that began at ``first`` was not taken; False if there is none."""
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
        if token == _SIGN_OF_LIFE:
            self._patience_s = self._options.silence_timeout_s
            return
        question = self._reads.pop(token, None) or self._watches.pop(token, None)
        if question is None and status in _APPLIED:
            # Asked, then given up because of something else; the answer is as good as ever.
            question = self._unasked.pop(token, None)
        if question is None:
            return
        asked = question.message
        linearizable = isinstance(asked, Read) and asked.level is _LINEARIZABLE
        if status in _APPLIED:
            if linearizable and not isinstance(message, FreshAnswer):
                self._progressed()
            self._patience_s = self._options.silence_timeout_s
            if message.slot > self._seen_through:
                self._seen_through = message.slot
            del self._open[token]
            slot, data = message.slot, message.data
            outcome = Done(slot, data) if status == _DONE else Failed(slot, _text(data))
            if isinstance(asked, FreshRead) and isinstance(outcome, Done):
                told = message.age / 1e6 if isinstance(message, FreshAnswer) else 0.0
                outcome.age = told + now + self._slept - question.sent_at
            out.append(Ended(token, outcome))
        elif linearizable:
            question.reason = _text(message.data)
            self._unasked[token] = question
            self._ask_later(now)
        else:
            del self._open[token]
            out.append(Ended(token, Refused(_text(message.data))))

    def _ask_later(self, now: float) -> None:
        """A replica refused a read that only a leader can answer: ask again, perhaps elsewhere."""
        if self._ask_after != -math.inf:
            return  # One of many that were refused together.
        pause = now + self._pause(0)
        if self._leads:
            # It may only have too much to do. The next time, with nothing done between, move on.
            self._leads = False
            self._ask_after = pause
        else:
            self._leave(self._next_endpoint(), pause)

    def _handle_unasked(self, message: ClientAnswer, now: float, out: list[ClientEffect]) -> None:
        """Nothing that was asked here."""

    def _handle_redirect(self, leader_url: str | None, now: float) -> None:
        if self._link is not _Link.UP:
            return  # From the connection that was left: it has been followed.
        self._setbacks = 0
        if leader_url is None:
            self._obstacle = "no replica led"
        elif leader_url == self._shunned and self._shunned_why:
            self._obstacle = f"the leader could not be used: {self._shunned_why}"
        else:
            self._obstacle = f"the leader, said to be at {leader_url}, did not take it"
        if leader_url in (None, self._here) or (
            leader_url == self._shunned and now < self._shunned_until
        ):
            target, at_once = self._next_endpoint(), False
        else:
            assert leader_url is not None
            target, at_once = leader_url, self._bounces == 0
        self._bounces += 1
        self._leave(target, now if at_once else now + self._pause(0))

    # --- the connection -------------------------------------------------------------------------

    def _handle_connected(self, endpoint: str, now: float) -> None:
        if endpoint == self._here and self._link is _Link.DIALLING:
            self._link = _Link.UP
            self._leads = True
            self._quiet_since, self._called_at = now, math.inf

    def _progressed(self) -> None:
        """The replica answered as only a leader does."""
        self._leads = True
        self._bounces = 0
        self._patience_s = self._options.silence_timeout_s
        self._obstacle = "too much was waiting before it"

    def _answer_due(self) -> float:
        """When an answer is overdue unless something is heard; infinite if none is awaited."""
        quiet = self._quiet_since
        if self._link is _Link.DIALLING:
            return quiet + self._options.silence_timeout_s
        if self._link is _Link.UP and self._reads:
            return quiet + self._patience_s
        if self._link is _Link.UP and (self._opening or self._awaits_results()):
            return max(quiet, self._submit_after) + self._patience_s
        return math.inf

    def _awaits_results(self) -> bool:
        """Whether a numbered request has not ended."""
        return any(map(_sent, self._sessions.values()))

    def _silent_at(self, answer_due: float) -> float:
        """When the connection is given up unless something is heard; infinite if never."""
        if answer_due == math.inf and self._watches:
            return self._called_at + self._half_watch_silence_s
        return answer_due

    def _call_at(self, answer_due: float) -> float:
        """When to ask for a sign of life; infinite if there is no need to."""
        if answer_due == math.inf and self._watches and self._called_at == math.inf:
            return self._quiet_since + self._half_watch_silence_s
        return math.inf

    @property
    def _half_watch_silence_s(self) -> float:
        return max(self._options.watch_silence_timeout_s, self._patience_s) / 2

    def _bear_longer(self) -> None:
        """A replica was silent for too long: it may have too much to do, as may the next one."""
        options = self._options
        longest = min(2.0 * self._patience_s, options.silence_timeout_max_s)
        spread = longest * (1.0 - self._rng.random() / 2)
        self._patience_s = max(spread, options.silence_timeout_s)

    def _try_next(self, now: float, why: str = "") -> None:
        """The connection is dead: try the next endpoint, the first time without a pause."""
        setbacks = self._setbacks
        self._setbacks += 1
        self._obstacle = "no replica answered"
        self._shunned, self._shunned_why = self._here, why
        self._shunned_until = now + self._options.silence_timeout_s
        pause = self._pause((setbacks - 1) // len(self._endpoints)) if setbacks else 0.0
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
        """Give up the connection. What had no answer on it is in doubt from now on."""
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
        self._leads = False
        self._link = _Link.AWAY
        self._here = endpoint
        self._dial_at = dial_at

    # --- what is due ----------------------------------------------------------------------------

    def _taken_late(self) -> list[ClientEffect]:
        out, self._late = self._late, []
        return out

    def _settle(self, now: float, out: list[ClientEffect]) -> list[ClientEffect]:
        """Do everything that is due, whatever the event was."""
        self._expire(now, out)
        answer_due = self._answer_due()
        if now >= self._silent_at(answer_due):
            if self._link is _Link.UP and now >= answer_due:
                self._bear_longer()
            self._try_next(now)
        if self._link is _Link.UP:
            idle, unwatched = answer_due == math.inf, not self._watches
            self._send(now, out)
            if idle and (unwatched or self._answer_due() != math.inf):
                self._quiet_since, self._called_at = (
                    now,
                    math.inf,
                )  # Nobody had a reason to say anything.
            elif now >= self._call_at(self._answer_due()):
                self._called_at = now
                out.append(Transmit(Read(_SIGN_OF_LIFE, Level.LOCAL, "", b"", 0)))
        elif self._link is _Link.AWAY and self._open and now >= self._dial_at:
            self._link = _Link.DIALLING
            self._quiet_since = now
            out.append(Connect(self._here))
        return out

    def _expire(self, now: float, out: list[ClientEffect]) -> None:
        """End what is over its deadline, and forget deadlines of what has ended."""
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

    def _overdue(self, entry: _Request | _Question) -> Refused | Unknown:
        if isinstance(entry, _Question):
            return Refused(entry.reason or f"no answer before the deadline: {self._obstacle}")
        if entry.frame or entry.doubtful:
            return Unknown("it was sent, and no answer came before the deadline", entry.name)
        return Refused(f"it was not taken before the deadline: {self._obstacle}")

    def _end(self, entry: _Request | _Question, outcome: Outcome, out: list[ClientEffect]) -> None:
        self._forget(entry)
        out.append(Ended(entry.token, outcome))

    def _forget(self, entry: _Request | _Question) -> None:
        token = entry.token
        del self._open[token]
        if isinstance(entry, _Question):
            self._unasked.pop(token, None)
            self._reads.pop(token, None)
            if self._watches.pop(token, None) is not None:
                self._unwatched.append(token)
            return
        if entry.session is None:
            del self._unsent[token]
        else:
            del entry.session.sent[entry.number]
            self._retire(entry.session)

    def _retire(self, session: _Session) -> None:
        """Forget an expired session once nothing is numbered in it."""
        if session is not self._session and not session.sent:
            self._sessions.pop(session.id, None)

    def _expect_by(self, deadline: float, start: int, stop: int) -> None:
        if deadline == math.inf:
            return
        heap, entered = self._deadlines, self._open
        if len(heap) > 2 * len(entered) + 64:
            # Most are of tokens that ended behind one that has not.
            heap[:] = [due for due in heap if any(token in entered for token in range(*due[2]))]
            heapify(heap)
        heappush(heap, (deadline, start, [start, stop]))

    def _ask(self, messages: Sequence[Read | Watch], deadline: float) -> range:
        """Take questions that are numbered with the next tokens, as many as there is room for."""
        tokens = range(self._next_token, self._next_token + len(messages))
        self._next_token = tokens.stop
        room, entered, unasked = self.room, self._open, self._unasked
        longest = self._options.query_bytes_max
        for message in messages[:room]:
            if len(message.query) > longest:
                text = f"a query may have {longest} bytes, not {len(message.query)}"
                self._late.append(Ended(message.number, Refused(text)))
            else:
                entered[message.number] = unasked[message.number] = _Question(message)
        for token in tokens[room:]:
            self._late.append(Ended(token, self._too_many()))
        if room:
            self._expect_by(deadline, tokens.start, tokens.stop)
        return tokens

    def _too_many(self) -> Refused:
        most = self._options.requests_max
        return Refused(f"a client may have {most} requests under way, and these would be more")

    # --- what leaves ----------------------------------------------------------------------------

    def _send(self, now: float, out: list[ClientEffect]) -> None:
        if self._unwatched:
            out.extend([Transmit(CancelWatch(token)) for token in self._unwatched])
            self._unwatched.clear()
        if now >= self._ask_after:
            self._ask_after = -math.inf
            if self._unasked:
                self._send_questions(now, out)
        if now >= self._submit_after:
            self._submit_after = -math.inf
            self._send_requests(out)

    def _send_questions(self, now: float, out: list[ClientEffect]) -> None:
        left: dict[int, _Question] = {}
        for token, question in self._unasked.items():
            if token >= self._flushed:
                left[token] = question
                continue
            message = question.message
            (self._reads if isinstance(message, Read) else self._watches)[token] = question
            question.sent_at = now + self._slept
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
        if next(iter(self._unsent), self._flushed) >= self._flushed:
            return
        if self._session is not None:
            self._transmit(self._session, self._number(self._session), out)
        elif not self._opening:
            self._opening = True
            self._nonce = self._nonce or 1 + self._rng.getrandbits(62)
            out.append(Transmit(OpenSession(self._nonce)))

    def _number(self, session: _Session) -> list[_Request]:
        """Give the next numbers to what waits for one, as many as the window has room for."""
        unsent, flushed, sent = self._unsent, self._flushed, session.sent
        number = session.following
        room = self._options.window_max - (number - 1 - session.acked_through)
        taken: list[_Request] = []
        for token, request in islice(unsent.items(), max(room, 0)):
            if token >= flushed:
                break
            request.session = session
            request.number = number
            sent[number] = request
            number += 1
            taken.append(request)
        session.following = number
        if len(taken) == len(unsent):
            unsent.clear()
        else:
            for request in taken:
                del unsent[request.token]
        return taken

    def _transmit(
        self, session: _Session, requests: list[_Request], out: list[ClientEffect]
    ) -> None:
        """Send numbered requests, in rising order, in as few Submits as the bounds allow."""
        if not requests:
            return
        options, acked_through = self._options, session.acked_through
        commands: list[bytes] = []
        first = following = room = 0
        machine = ""
        for request in requests:
            number, size = request.number, len(request.command)
            if (
                number != following
                or size > room
                or request.machine != machine
                or len(commands) == options.submission_commands_max
            ):
                if commands:
                    submit = Submit(session.id, first, acked_through, machine, tuple(commands))
                    out.append(Transmit(submit))
                commands, first, machine = [], number, request.machine
                room = options.submission_bytes_max
            commands.append(request.command)
            request.frame = first
            room -= size
            following = number + 1
        out.append(Transmit(Submit(session.id, first, acked_through, machine, tuple(commands))))


def check_name(machine: str) -> None:
    """Refuse what no state machine can be named."""
    if len(machine) > MACHINE_NAME_LENGTH_MAX:
        raise ValueError(
            f"a state machine's name has at most {MACHINE_NAME_LENGTH_MAX} characters:"
            f" {machine[:40]!r}..."
        )


def _text(data: bytes) -> str:
    return data.decode(errors="replace")
