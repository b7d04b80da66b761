"""A traffic shaper: one bandwidth limit, which the connections behind it share packet by packet."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from jepsen_like.sim.net.bandwidth import SEGMENT_BYTES
from jepsen_like.sim.world import World
from paxos import codec
from paxos.core.messages import PeerMessage
from paxos.net.fragments import FRAGMENT_BYTES, Fragmenter

TURN_S = 0.01
"""A connection's turn, unless one segment takes longer. Shorter turns would only cost CPU time."""


@dataclass(slots=True, eq=False)
class Flow:
    """One direction of a connection behind a shaper.

    Attributes:
        shaper: Its shaper.
        deliver: Receives the messages that have passed.
        frames: The unsent bytes of each queued frame, and the message that it completes, if any.
        is_receiving: Set when the receiver can tell that a part of a message has arrived.
    """

    shaper: Shaper
    deliver: Callable[[list[PeerMessage]], None]
    frames: deque[tuple[int, PeerMessage | None]] = field(default_factory=deque)
    is_receiving: bool = False


class Shaper:
    """Serves its flows in turn.

    Args:
        world: The simulation.
        bytes_per_s: The limit, which may be changed at any time.
        whole_frames: Whether receivers see only whole frames, as behind a buffering proxy.
    """

    def __init__(self, world: World, bytes_per_s: float, whole_frames: bool) -> None:
        self.bytes_per_s = bytes_per_s
        self._world = world
        self._whole_frames = whole_frames
        self._fragmenter = Fragmenter(FRAGMENT_BYTES)
        self._active: deque[Flow] = deque()  # the first one has its turn

    def send(self, flow: Flow, message: PeerMessage) -> None:
        """Queue a message, in the fragments that a real node would send."""
        *parts, last = self._fragmenter.split([codec.encode(message)])
        flow.frames.extend((len(part), None) for part in parts)
        flow.frames.append((len(last), message))
        if flow not in self._active:
            self._active.append(flow)
            if len(self._active) == 1:
                self._start_turn()

    def _start_turn(self) -> None:
        size, size_max = 0, max(SEGMENT_BYTES, int(TURN_S * self.bytes_per_s))
        for unsent, _ in self._active[0].frames:
            size = min(size + unsent, size_max)
            if size == size_max:
                break
        self._world.after(size / self.bytes_per_s, self._end_turn, size)

    def _end_turn(self, size: int) -> None:
        flow, messages, is_visible = self._active.popleft(), [], not self._whole_frames
        while size > 0 and flow.frames:
            unsent, message = flow.frames.popleft()
            if unsent > size:
                flow.frames.appendleft((unsent - size, message))
            elif message is None:
                is_visible = True
            else:
                messages.append(message)
            size -= unsent
        if messages:
            flow.deliver(messages)
        elif is_visible and flow.frames:
            flow.is_receiving = True
        if flow.frames:
            self._active.append(flow)
        if self._active:
            self._start_turn()
