"""How old an edge's copy is: what its reads are told, in place of what a replica would prove.

The edge notes its clock, then asks the cluster for what it lacks. Once the copy has that, it
reflects everything that was acknowledged before the note, less the age of what answered: another
edge may be behind itself. The note is kept in memory alone: after a start the age is unknown until
the cluster has answered.
"""

from __future__ import annotations

import trio

from paxos.clocks import read_slept_us
from paxos.core.ids import Instant, NodeId, Slot
from paxos.core.reads.staleness import NEVER, Staleness, TakenRead


class CopyStaleness(Staleness):
    """The age of a copy, for the replica that serves it.

    Args:
        source: What is followed, for people.
    """

    def __init__(self, source: str) -> None:
        super().__init__(0)
        self._source = source
        self._reflected = NEVER

    def reflects(self, note: int) -> None:
        """The copy has all that was acknowledged before ``note``, a reading of ``elapsed``."""
        self._reflected = max(self._reflected, note)

    def age(self, at: int, applied_through: Slot) -> int:
        """Return how old the copy was ``at`` a moment, at most; both in microseconds."""
        return max(0, at - self._reflected)

    def suffices(self, read: TakenRead, applied_through: Slot) -> bool:
        """Whether the copy is fresh enough for a read. No copy is for a linearizable one."""
        return 0 < read.max_age >= self.age(read.at, applied_through)

    def is_overdue(self, now: Instant) -> bool:
        """A read that needs more than there is is refused at once."""
        return self.wants_barrier

    def trouble(self, leader: NodeId, now: Instant, applied_through: Slot) -> str:
        """Return why a read was refused."""
        age = self.age(now.elapsed, applied_through)
        known = "of unknown age" if age >= -NEVER else f"up to {age / 1e6:.1f} s old"
        return f"is an edge of {self._source}, and its copy is {known}"


def elapsed() -> int:
    """Return the clock that ages are counted by; see ``Instant.elapsed``."""
    return int(trio.current_time() * 1e6) + read_slept_us()
