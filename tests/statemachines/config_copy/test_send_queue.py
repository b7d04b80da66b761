"""An edge's send queue: its limit, what it keeps for a restore, and its snapshots."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos.core.state_machine import CommandFailed, Stamp
from paxos.upgrade import levels
from statemachines.common.send_format import (
    Head,
    Kind,
    Mark,
    Upload,
    Verdict,
    decode_response,
    decode_status,
    encode_request,
)
from statemachines.config_copy import block_list
from statemachines.config_copy.block_list import BlockList
from statemachines.config_copy.machine import ConfigCopy
from statemachines.config_copy.send_queue import RETENTION_US
from statemachines.typed.requests.marks import RUNS_MAX
from tests.statemachines.stamps import set_level

RUN = b"r" * 12
LARGE = bytes(block_list.BLOCK_BYTES)


class Edge:
    def __init__(self, bytes_max=2**30, feature=levels.SEND):
        self.machine, self.time, self.feature = ConfigCopy(), 0, feature
        self._apply(encode_request(Kind.START_RUN, RUN, bytes_max))

    def _apply(self, command):
        self.time += 1
        at = Stamp(self.time, 0, self.time)
        set_level(at, self.feature)
        return decode_response(self.machine.apply(command, at))

    def apply(self, kind, *fields):
        return self._apply(encode_request(kind, "shop", *fields))

    def query(self, kind, *fields):
        return decode_response(self.machine.query(encode_request(kind, "shop", *fields)))

    def watch(self, kind, *fields):
        event = self.machine.watch(encode_request(kind, "shop", *fields))
        return event and decode_response(event)

    def status(self):
        return decode_status(self.machine.query(encode_request(Kind.STATUS)))[0]

    def send_and_settle(self, command=LARGE, verdict=Verdict.APPLIED, data=b""):
        number, digest = self.apply(Kind.SEND, command)
        self.apply(Kind.SETTLE, number, [(verdict, data)])
        return number, digest

    def offer_after_a_restore(self):
        return self.query(Kind.COMPARE, (0, b"", ()))[1]

    def restart(self):
        chunks, self.machine = list(self.machine.snapshot()), ConfigCopy()
        self.machine.restore(chunks)
        assert list(self.machine.snapshot()) == chunks


def test_settled_commands_are_kept_for_a_day_of_uploads_however_long_the_site_is_offline():
    edge = Edge()
    edge.send_and_settle()
    edge.send_and_settle()
    edge.time += 30 * RETENTION_US
    number, _ = edge.apply(Kind.SEND, LARGE)
    edge.restart()
    assert "can send commands 1 to 2 again" in edge.offer_after_a_restore()
    edge.apply(Kind.SETTLE, number, [(Verdict.APPLIED, b"")])
    assert "no longer has commands 1 to 2" in edge.offer_after_a_restore()


def test_command_is_kept_for_a_whole_day_after_its_own_upload():
    edge = Edge()
    for _ in range(5):
        edge.send_and_settle()
        edge.time += RETENTION_US * 2 // 5
    assert "can send commands 3 to 5 again" in edge.offer_after_a_restore()


def test_settled_commands_give_way_but_pending_ones_and_rejections_never_do():
    edge = Edge(bytes_max=3 * len(LARGE) + 1000)
    edge.send_and_settle(verdict=Verdict.REJECTED, data=b"no")
    for _ in range(5):
        edge.send_and_settle()
    edge.apply(Kind.SEND, LARGE)
    edge.apply(Kind.SEND, LARGE)
    with pytest.raises(CommandFailed, match="is full"):
        edge.apply(Kind.SEND, LARGE)
    edge.restart()
    assert (edge.status().pending, edge.status().rejected) == (2, 1)
    assert [Upload(*row).number for row in edge.watch(Kind.BATCH, 2**30)[1]] == [7, 8]
    assert edge.apply(Kind.DISMISS, None) == 1
    assert edge.apply(Kind.SEND, LARGE)[0] == 9


def test_resend_after_a_gap_continues_from_the_mark_with_the_kept_commands():
    edge = Edge(bytes_max=2 * len(LARGE) + 1000)
    for _ in range(4):
        edge.send_and_settle()
    mark = (0, b"", ())
    edge.apply(Kind.HOLD, edge.query(Kind.COMPARE, mark))
    edge.apply(Kind.DECIDE, "resend")
    edge.restart()
    edge.apply(Kind.RESUME, mark, b"n" * 12)
    assert Head(*edge.query(Kind.HEAD))[:4] == (RUN, 2, b"", 4)
    assert edge.query(Kind.COMPARE, mark) is None


@pytest.mark.parametrize("action", ["resend", "skip"])
@pytest.mark.parametrize("accident", ["second restore", "full queue"])
def test_decision_does_not_cover_a_loss_that_the_operator_has_not_seen(accident, action):
    edge = Edge(bytes_max=3 * len(LARGE) + 1000)
    digests = [edge.send_and_settle()[1] for _ in range(4)]
    mark = (2, digests[1], ((RUN, 1),))
    edge.apply(Kind.HOLD, edge.query(Kind.COMPARE, mark))
    assert "no longer has" not in edge.status().hold[1]
    edge.apply(Kind.DECIDE, action)
    if accident == "second restore":
        mark = (0, b"", ())
    else:
        edge.apply(Kind.SEND, LARGE)
        edge.apply(Kind.SEND, LARGE)
    edge.apply(Kind.RESUME, mark, b"n" * 12)
    conflict = edge.query(Kind.COMPARE, mark)
    assert conflict is not None
    assert "no longer has" in conflict[1]
    edge.apply(Kind.HOLD, conflict)
    assert not Head(*edge.query(Kind.HEAD)).is_decided
    edge.apply(Kind.DECIDE, action)
    edge.apply(Kind.RESUME, mark, b"n" * 12)
    assert edge.query(Kind.COMPARE, mark) is None


def full_edge_whose_cluster_lacks_commands_3_and_4(cause, feature=levels.RESEND):
    edge = Edge(4 * len(LARGE) + 1000, feature)
    digests = [edge.send_and_settle()[1] for _ in range(4)]
    mark = (2, digests[1], ((RUN, 1),))
    if cause == "copied":
        mark = (3, b"other", ((RUN, 1), (b"o" * 12, 3)))
    edge.apply(Kind.HOLD, edge.query(Kind.COMPARE, mark))
    assert edge.status().hold[0] == cause
    return edge, mark


@pytest.mark.parametrize("cause", ["restored", "copied"])
def test_commands_that_the_cluster_lacks_survive_every_cause_of_eviction(cause):
    edge, mark = full_edge_whose_cluster_lacks_commands_3_and_4(cause)
    edge.time += 30 * RETENTION_US
    for machine in ("shop", "other"):  # these take the space of commands 1 and 2
        edge._apply(encode_request(Kind.SEND, machine, LARGE))
    edge.restart()
    for machine in ("shop", "other"):
        with pytest.raises(CommandFailed, match=r"is full.*for shop.*has lost.*--resend"):
            edge._apply(encode_request(Kind.SEND, machine, LARGE))
    assert edge.machine.send_queues.fill > 0.99
    edge._apply(encode_request(Kind.START_RUN, RUN, 1000))
    edge._apply(encode_request(Kind.SETTLE, "other", 1, [(Verdict.APPLIED, LARGE)]))
    edge.apply(Kind.DECIDE, "resend")
    edge.apply(Kind.RESUME, mark, b"n" * 12)
    assert (edge.status().pending, edge.status().hold) == (3, None)
    edge.apply(Kind.SETTLE, 3, [(Verdict.APPLIED, b"")] * 3)
    assert edge.apply(Kind.SEND, b"a")[0] == 6


def test_discarded_commands_free_their_space():
    edge, mark = full_edge_whose_cluster_lacks_commands_3_and_4("restored")
    edge.apply(Kind.DECIDE, "skip")
    edge.apply(Kind.RESUME, mark, b"n" * 12)
    assert [edge.apply(Kind.SEND, LARGE)[0] for _ in range(4)] == [5, 6, 7, 8]


def resolve(edge, mark, action):
    edge.apply(Kind.HOLD, edge.query(Kind.COMPARE, mark))
    edge.apply(Kind.DECIDE, action)
    edge.apply(Kind.RESUME, mark, b"n" * 12)


def copy_that_discarded_three_uncertain_commands(feature):
    edge = Edge(feature=feature)
    for _ in range(3):
        edge.apply(Kind.SEND, b"shared")
    resolve(edge, (4, b"other", ((RUN, 1),)), "resend")
    edge.apply(Kind.REJOIN, Mark())
    resolve(edge, Mark(), "skip")
    edge.send_and_settle(b"own")
    return edge


@pytest.mark.parametrize("discarded_at", [levels.SEND, levels.RESEND])
@pytest.mark.parametrize("dismissed", [[], [1], [2, 3]])
def test_discarded_command_is_never_resent_even_if_listed_as_uncertain(dismissed, discarded_at):
    edge = copy_that_discarded_three_uncertain_commands(discarded_at)
    edge.apply(Kind.DISMISS, dismissed)
    edge.feature, listed = levels.RESEND, edge.query(Kind.REJECTIONS, 0)
    for _ in range(2):
        edge.restart()
        resolve(edge, Mark(), "resend")
        refusals = [Upload(*row).refusal for row in edge.watch(Kind.BATCH, 2**30)[1]]
        assert list(map(bool, refusals)) == [True, True, True, False]
        outcomes = [(Verdict.REJECTED, each.encode()) for each in refusals[:3]]
        edge.apply(Kind.SETTLE, 1, [*outcomes, (Verdict.APPLIED, b"")])
        assert edge.query(Kind.REJECTIONS, 0) == listed  # the other copy may have resent them


def test_log_of_feature_level_10_replays_the_rejection_of_a_discarded_uncertain_command():
    edge = copy_that_discarded_three_uncertain_commands(levels.SEND)
    resolve(edge, Mark(), "resend")
    edge.apply(Kind.SETTLE, 1, [(Verdict.REJECTED, b"no")])
    assert edge.query(Kind.REJECTIONS, 0)[0][-2:] == (Verdict.REJECTED, "no")


def test_log_of_feature_level_10_replays_its_sends_and_evictions_during_a_hold():
    edge, mark = full_edge_whose_cluster_lacks_commands_3_and_4("restored", levels.SEND)
    assert [edge.apply(Kind.SEND, LARGE)[0] for _ in range(4)] == [5, 6, 7, 8]
    assert "no longer has commands 3 to 4" in edge.query(Kind.COMPARE, mark)[1]


def test_hold_names_the_commands_in_doubt_if_the_mark_has_forgotten_the_shared_run():
    edge = Edge()
    for _ in range(3):
        edge.send_and_settle(b"a")
    runs = tuple((b"%12d" % number, number) for number in range(10, 10 + RUNS_MAX))
    assert "may lack commands 1 to 3" in edge.query(Kind.COMPARE, (500, b"other", runs))[1]
    assert "may lack" not in edge.query(Kind.COMPARE, (500, b"other", ((RUN, 1),)))[1]


def test_equal_commands_of_a_machine_cloned_with_its_memory_are_told_apart():
    original, clone = Edge(), Edge()
    clone.time += 1
    _, digest = original.apply(Kind.SEND, b"tick")
    clone.apply(Kind.SEND, b"tick")
    mark = (1, digest, ((RUN, 1),))
    assert original.query(Kind.COMPARE, mark) is None
    assert clone.query(Kind.COMPARE, mark)[0] == "copied"


def test_receipt_of_another_directory_gets_no_outcome():
    edge = Edge()
    number, digest = edge.send_and_settle(b"a", data=b"result")
    assert edge.watch(Kind.OUTCOME, number, digest) == (Verdict.APPLIED, b"result")
    for receipt in ((number, b"other"), (number + 1, digest)):
        with pytest.raises(CommandFailed, match="was replaced"):
            edge.watch(Kind.OUTCOME, *receipt)


def test_queue_requests_fail_below_feature_level_10_as_in_release_0_8():
    with pytest.raises(CommandFailed, match="malformed: not an array"):
        ConfigCopy().apply(encode_request(Kind.START_RUN, RUN, 1), set_level(Stamp(1, 0, 1), 9))


@given(st.lists(st.integers(0, 40_000) | st.none(), max_size=30))
def test_block_list_holds_what_a_list_holds(steps):
    items, expected = BlockList(), []
    for size in steps:
        if size is None:
            items.drop_block(items.last)
            items = BlockList.from_records(iter(items.records()))
        else:
            expected.append(bytes([len(expected)]) * size)
            items.append(expected[-1])
        assert [items[n] for n in range(items.first, items.last + 1)] == expected[items.first - 1 :]
        assert items.size == sum(len(each) + 4 for each in expected[items.first - 1 :])
        inner = range(items.first + 1, items.last)
        assert items.size_of(inner) == sum(len(items[number]) + 4 for number in inner)
