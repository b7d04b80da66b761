"""The rules that keep a node to the votes on results that a power failure makes it forget.

A vote is not fsynced, because that would double the latency of a command. Two things are durable
instead, and together they say what a lost vote can have been:

1. The log. A node votes for a slot only once its own log durably has that slot.
2. The fingerprint of the code that has computed every vote since the last fsync. That is the node's
   own code, or its peer's if the node echoes.

After a power failure, the host finds the last logged slot whose result it does not know. Until the
node's vote has reached that slot, it votes only for what the same code computes, which is what it
may have voted for before. For example, a node that returns with new code abstains until it learns
a confirmed digest, or echoes a peer that still runs the previous code.

That vote must not go back into those slots. The node may have echoed the confirmed history there,
and have passed them on a defeated one of its own. Other code could then replace the lost echo.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from paxos.core.ids import NodeId, Slot

SHORT_CODE_CHARS = 8
"""How much of a fingerprint is shown to people."""


@dataclass(slots=True)
class PowerLossGuard:
    """What the host knows about the durability of votes. With the defaults, none is ever lost.

    Attributes:
        code: The fingerprint of this node's code. A witness takes that of the peer that it echoes.
        voted_code: The fingerprint of the code that has computed all votes that are not durable,
            or None if the host has recorded none.
        lost_through: Votes for the slots up to this one may have been lost, and so may the fact
            that they were confirmed.
        logged_through: The end of the log at that power failure. The slots after ``lost_through``
            have recorded results, but those bind only this node's own code and history.
        change_code: Makes the saved votes durable, and then records another ``voted_code``. Returns
            whether that has succeeded.
        peer_code: Returns the fingerprint of a connected peer.
        unsynced_slots: Returns the slots whose values are written to the log, but not durable yet.
    """

    code: str = ""
    voted_code: str | None = ""
    lost_through: Slot = 0
    logged_through: Slot = 0
    change_code: Callable[[str], bool] = lambda _: True
    peer_code: Callable[[NodeId], str] = lambda _: ""
    unsynced_slots: Callable[[], Collection[Slot]] = tuple

    def forbids(self, code: str, voted_through: Slot) -> bool:
        """Whether the results of ``code`` after ``voted_through`` may contradict a lost vote."""
        # rule: lost_slots_keep_code, same_code_same_results
        return code != self.voted_code and (
            voted_through < self.lost_through
            or (code != self.code and voted_through < self.logged_through)
        )

    def allows_retreat(self, slot: Slot) -> bool:
        """Whether a vote for a defeated history may go back to the confirmed one at ``slot``."""
        # rule: lost_slots_stay_settled
        return slot >= max(self.lost_through, self.logged_through)

    def switch_to(self, code: str, voted_through: Slot) -> bool:
        """Prepare a vote for the results of other code. Return whether it may be cast."""
        # rule: sync_before_new_code
        if self.forbids(code, voted_through) or not self.change_code(code):
            return False
        self.voted_code = code
        return True
