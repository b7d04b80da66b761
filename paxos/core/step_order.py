"""A pass: in which order a node takes what arrived, and lets leave what comes of it.

It owns that order, for the node that ships and for the simulated one, which run this very code. It
guards invariant 7 together with whoever writes: what waits for a write leaves only when that has
handed it back. It knows no clock, disk or network; a node brings its own.

1. All that has arrived is handed to the replica, and after each event what the replica says to
   itself about it.
2. Then the deadline, if it still is one: whoever is judged to be silent has been heard first.
3. What may leave at once leaves. A leader's Accept is under way while its own disk writes.
4. A leader applies what is decided: clients wait for the results, and the others' votes take longer
   than its own write.
5. One write begins, with all that was staged so far.
6. What waited for a write that is durable now leaves, and the node hears its own votes.
7. What is still to be applied is applied only now, as somebody waits for a follower's vote.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import assert_never

from paxos.core.effects import (
    Compact,
    Effect,
    Persist,
    Reply,
    SaveSnapshot,
    Send,
    ServeSnapshot,
    StoreChunk,
)
from paxos.core.events import Event, Received
from paxos.core.ids import ClientId, Instant, Voter
from paxos.core.messages import ClientAnswer, PeerMessage


class StepOrder:
    """A node, as far as it makes passes.

    Args:
        me: This node.
        now: Its clocks.
    """

    # What a node brings.
    _read_clocks: Callable[[], Instant]
    """Returns what its clocks show."""
    _take_arrived: Callable[[], None]
    """Reads the clocks, once all that is there is taken, and gives it to ``_handle``."""
    _take_deadline: Callable[[], None]
    """Gives ``_handle`` that the replica's deadline has passed, if it has."""
    _react: Callable[[Event, Instant], list[Effect]]
    """Returns what the replica wants done about an event: its ``take``."""
    _execute: Callable[[Instant, bool], list[Effect]]
    """Applies what that has left, if it is time for that: its ``execute``, early or not."""
    _post: Callable[[Send], None]
    """Keeps a message until ``_flush``; one to this node goes to ``_to_self``."""
    _answer: Callable[[ClientId, ClientAnswer], None]
    """Keeps an answer until ``_flush``."""
    _flush: Callable[[], None]
    """Sends all that was kept."""
    _stage: Callable[[Persist], None]
    """Puts records, and what waits for them, behind all earlier ones."""
    _write: Callable[[], Sequence[Send]]
    """Begins a write with what was staged, if none is under way; returns what may leave now."""
    _keep: Callable[[SaveSnapshot | Compact | ServeSnapshot | StoreChunk], None]
    """Does what concerns snapshots."""

    def __init__(self, me: Voter, now: Instant) -> None:
        self._me = me
        self._now = now
        self._to_self: deque[PeerMessage] = deque()

    def _run_iteration(self) -> bool:
        """Make one pass. Return whether a write released something: then another may follow."""
        self._take_arrived()
        self._take_deadline()
        return self._send_and_write()

    def _send_and_write(self) -> bool:
        """Send, write, and send what waited for a write. Return whether anything had."""
        self._flush()
        self._apply(True)
        released = self._write()
        if released:
            for send in released:
                self._post(send)
            if self._to_self:
                self._now = self._read_clocks()  # a write may have taken long
                self._hear_itself()
            self._flush()
        self._apply(False)
        return bool(released)

    def _apply(self, early: bool) -> None:
        effects = self._execute(self._now, early)
        if effects:
            self._carry_out(effects)
            self._hear_itself()
            self._flush()

    def _handle(self, event: Event) -> None:
        """Hand one event to the replica, and what it says to itself after it."""
        self._carry_out(self._react(event, self._now))
        if self._to_self:
            self._hear_itself()

    def _hear_itself(self) -> None:
        while self._to_self:
            message = self._to_self.popleft()
            self._carry_out(self._react(Received(self._me, message), self._now))

    def _carry_out(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Send):
                self._post(effect)
            elif isinstance(effect, Persist):
                self._stage(effect)
            elif isinstance(effect, Reply):
                self._answer(effect.client, effect.message)
            elif isinstance(effect, SaveSnapshot | Compact | ServeSnapshot | StoreChunk):
                self._keep(effect)
            else:
                assert_never(effect)
