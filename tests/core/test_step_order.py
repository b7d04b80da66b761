"""The order of handling, writing, sending and applying in one event loop iteration."""

from __future__ import annotations

from paxos.core.consensus.ballot import Ballot
from paxos.core.effects import Compact, Effect, Persist, Reply, Send
from paxos.core.events import DeadlinePassed, DiskFull, Event, Received, Stalled, Submitted
from paxos.core.ids import ClientId, Instant, Voter
from paxos.core.messages import CatchUp, ClientAnswer, Redirect, TakeOver
from paxos.core.step_order import StepOrder

ME, PEER = Voter(1, 101), Voter(2, 102)
REQUEST, VOTE = CatchUp(7), TakeOver(Ballot(1, 1))


class RecordingNode(StepOrder):
    """Records each step, with a fake replica that returns scripted effects."""

    def __init__(self, wants: dict[type, list[Effect]], durable: bool = True) -> None:
        super().__init__(ME, Instant(0.0, 0))
        self.did: list[str] = []
        self.arrived: list[Event] = []
        self.staged: list[Send] = []
        self._wants = wants
        self._durable = durable

    def _step_replica(self, event: Event, now: Instant) -> list[Effect]:
        own = isinstance(event, Received) and event.sender == ME
        self.did.append("hears itself" if own else type(event).__name__)
        return [] if own else self._wants.get(type(event), [])

    def _execute(self, now: Instant, early: bool) -> list[Effect]:
        self.did.append("may apply" if early else "applies")
        return self._wants.get(Submitted, []) if early else self._wants.get(Received, [])

    def _stage_write(self, persist: Persist) -> None:
        self.did.append("stages")
        self.staged += persist.then

    def _write(self) -> list[Send]:
        self.did.append("writes")
        released, self.staged = (self.staged, []) if self._durable else ([], self.staged)
        return released

    def make_pass(self, *events: Event) -> bool:
        self.arrived = list(events)
        return self._run_iteration()

    def _read_clocks(self) -> Instant:
        self.did.append("reads clocks")
        return self._now

    def _process_input(self) -> None:
        for event in self.arrived:
            self._handle(event)

    def _process_deadline(self) -> None:
        self._handle(DeadlinePassed())

    def _buffer_message(self, send: Send) -> None:
        if send.to == ME.node:
            self._loopback.append(send.message)
        else:
            self.did.append(f"posts {type(send.message).__name__}")

    def _buffer_response(self, client: ClientId, message: ClientAnswer) -> None:
        self.did.append("answers")

    def _flush(self) -> None:
        self.did.append("sends")

    def _run_snapshot_effect(self, effect: object) -> None:
        self.did.append("keeps")


def test_votes_are_sent_after_the_write_and_other_messages_before() -> None:
    vote = Persist((), (Send(PEER.node, VOTE),))
    node = RecordingNode(
        {DiskFull: [vote, Send(PEER.node, REQUEST), Reply(5, Redirect(0)), Compact(1)]}
    )
    assert node.make_pass(DiskFull(False))
    assert node.did == [
        *("DiskFull", "stages", "posts CatchUp", "answers", "keeps"),
        *("DeadlinePassed", "sends", "may apply", "writes", "posts TakeOver", "sends", "applies"),
    ]


def test_leader_sends_ready_responses_before_the_log_write() -> None:
    node = RecordingNode({Submitted: [Reply(5, Redirect(0))]})
    node.make_pass()
    assert node.did == [
        *("DeadlinePassed", "sends", "may apply", "answers", "sends", "writes", "applies")
    ]


def test_follower_sends_responses_after_the_log_write() -> None:
    node = RecordingNode({Received: [Reply(5, Redirect(0))]})
    node.make_pass()
    assert node.did[-4:] == ["writes", "applies", "answers", "sends"]


def test_votes_are_withheld_while_the_write_is_pending() -> None:
    node = RecordingNode({DiskFull: [Persist((), (Send(PEER.node, VOTE),))]}, durable=False)
    assert not node.make_pass(DiskFull(False))
    assert node.did == [
        *("DiskFull", "stages", "DeadlinePassed", "sends", "may apply", "writes", "applies")
    ]


def test_messages_to_self_are_immediate_but_own_votes_wait_for_the_write() -> None:
    own = Send(ME.node, VOTE)
    node = RecordingNode({DiskFull: [own, Persist((), (own,))]})
    node.make_pass(DiskFull(False), DiskFull(True))
    assert node.did == [
        *("DiskFull", "stages", "hears itself") * 2,
        *("DeadlinePassed", "sends", "may apply", "writes"),
        *("reads clocks", "hears itself", "hears itself", "sends", "applies"),
    ]


def test_replica_is_told_of_a_stall_but_one_heartbeat_interval_still_counts() -> None:
    node, events = RecordingNode({}), []
    node._heartbeat_interval_s = 0.1
    node._step_replica = lambda event, now: events.append(event)
    for seconds in (0.125, 2.125):
        node._read_clocks = lambda seconds=seconds: Instant(seconds, 0)
        node._update_clock()
    assert events == [Stalled(1.9)]


def test_message_to_itself_from_applying_is_delivered_in_the_same_iteration() -> None:
    node = RecordingNode({Received: [Send(ME.node, REQUEST)]})
    node.make_pass()
    assert "hears itself" in node.did[node.did.index("applies") :]
