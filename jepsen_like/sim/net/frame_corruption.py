"""Frame corruption, which fuzzes the decoders and the replica.

A frame with flipped bits is either rejected by the decoder or decoded as a message that was never
sent. Paxos does not tolerate such messages (it relies on the transport for integrity), so they are
never delivered to cluster members. They go to an isolated replica instead, which must not raise
anything other than ``InvariantBroken`` or ``MachineIncompatible``.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from jepsen_like.sim.invariants import Violation
from jepsen_like.sim.rng import stream
from jepsen_like.sim.world import World
from paxos import codec
from paxos.core.consensus.records import Recovered
from paxos.core.errors import InvariantBroken, MachineIncompatible
from paxos.core.events import Received
from paxos.core.ids import Instant, Voter
from paxos.core.messages import ClientAnswer, ClientMessage, PeerMessage

if TYPE_CHECKING:
    from jepsen_like.sim.nodes.setup import NodeSetup
    from paxos.core.replica import Replica


class FrameCorruptor:
    """Corrupts frames and checks how they are handled.

    Args:
        world: The simulation's clock and plan.
        setup: The parameters for creating replicas.
        voter: The identity of the isolated replica.
    """

    def __init__(self, world: World, setup: NodeSetup, voter: Voter) -> None:
        self._world = world
        self._setup = setup
        self._voter = voter
        self._fuzz_replica: Replica | None = None
        self._fuzz_replica_count = 0

    def should_corrupt(self, rng: random.Random) -> bool:
        """Decide whether to corrupt the next client frame."""
        rate = self._world.plan.corruption
        return rate > 0.0 and rng.random() < rate

    def fuzz_peer_frame(self, rng: random.Random, sender: Voter, message: PeerMessage) -> None:
        """Corrupt a peer frame, and pass it to the isolated replica if it still decodes.

        Raises:
            Violation: The decoder or the replica raised an unexpected exception.
        """
        frame = _corrupt(rng, codec.encode(message))
        try:
            corrupt_message = codec.decode_peer(frame)
        except codec.ProtocolError:
            return
        except Exception as error:
            raise Violation(0, f"the decoder raised {error!r} on {frame!r}") from error
        self._deliver_to_fuzz_replica(sender, corrupt_message)

    def fuzz_request(self, rng: random.Random, message: ClientMessage) -> None:
        """Corrupt a request frame and run the decoders that a node applies to it."""
        frame = _corrupt(rng, codec.encode(message))
        try:
            codec.submission_header(frame)
            codec.decode_client(frame)
        except codec.ProtocolError:
            return
        except Exception as error:
            raise Violation(0, f"the decoder raised {error!r} on {frame!r}") from error

    def fuzz_response(self, rng: random.Random, message: ClientAnswer) -> None:
        """Corrupt a response frame and decode it."""
        frame = _corrupt(rng, codec.encode(message))
        try:
            codec.decode_answer(frame)
        except codec.ProtocolError:
            return
        except Exception as error:
            raise Violation(0, f"the decoder raised {error!r} on {frame!r}") from error

    def _deliver_to_fuzz_replica(self, sender: Voter, message: PeerMessage) -> None:
        now = Instant(self._world.now, int(self._world.now * 1e6))
        if self._fuzz_replica is None:
            self._fuzz_replica_count += 1
            self._fuzz_replica = self._setup.factory(
                self._voter,
                self._setup.configurations(),
                Recovered(),
                self._setup.machines(),
                stream(self._world.seed, "victim", self._fuzz_replica_count),
                codec.unpack_batch,
                now,
                limits=self._world.plan.limits,
                timing=self._world.plan.timing,
            )
        try:
            self._fuzz_replica.handle(Received(sender, message), now)
        except InvariantBroken, MachineIncompatible:
            self._fuzz_replica = None  # for example, it received two values for one slot
        except Exception as error:
            raise Violation(0, f"a replica raised {error!r} on corrupted {message}") from error


def _corrupt(rng: random.Random, frame: bytes) -> bytes:
    """Flip a few bits, or lose or add some bytes at the end."""
    data = bytearray(frame)
    for _ in range(rng.choice((1, 1, 2, 8))):
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    sample = rng.random()
    if sample < 0.1:
        return bytes(data[: rng.randrange(len(data))])
    return bytes(data) + (rng.randbytes(3) if sample > 0.9 else b"")
