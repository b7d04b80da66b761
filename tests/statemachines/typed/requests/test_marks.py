"""A typed machine applies an edge's commands once and in order, and keeps unconfirmed outcomes."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from paxos import CommandFailed, typed
from paxos.core.serving.divergence.snapshot_digests import SnapshotDigest
from paxos.core.snapshot import SnapshotHead, SnapshotPart
from paxos.core.state_machine import Stamp
from paxos.replay.descriptions import decode_command
from paxos.replay.record import chunks_digest
from statemachines.common.send_format import Verdict
from statemachines.typed.requests import marks, outbox
from statemachines.typed.requests.base import NOT_KNOWN
from statemachines.typed.requests.outbox import removal_command
from statemachines.typed.values.encoding import from_bytes, to_bytes
from tests.edge.shop import Refund, Sell, Shop, without_refunds
from tests.upgrade.old_schemas import at_level

QUEUE, RUN, AT = b"q" * 12, b"r" * 12, Stamp(1, 0, 1)


def sent(number, command, settled=0):
    data = command if isinstance(command, str | bytes) else typed.request_bytes(command)
    previous = b"%d" % (number - 1) if number > 1 else b""
    return marks.SentCommand(QUEUE, number, previous, b"%d" % number, RUN, settled, data).encode()


def read_mark(machine):
    return marks.decode_mark(machine.query(marks.mark_query(QUEUE, 0)))


def try_apply(machine, command):
    try:
        return machine.apply(command, AT)
    except CommandFailed as failure:
        return str(failure)


def test_duplicate_and_overtaking_commands_change_nothing():
    machine = without_refunds()
    assert try_apply(machine, sent(2, Sell("b"))) == marks.NOT_NEXT
    machine.apply(sent(1, Sell("a")), AT)
    assert try_apply(machine, sent(1, Sell("a"))) == marks.NOT_NEXT
    machine.apply(sent(2, Sell("b")), AT)
    assert machine.state.sales == ["a", "b"]


def test_run_ends_at_its_last_processed_command_if_later_numbers_were_given_up():
    machine, next_run = without_refunds(), b"s" * 12
    machine.apply(sent(1, Sell("a")), AT)
    command = typed.request_bytes(Sell("b"))
    machine.apply(marks.SentCommand(QUEUE, 5, b"1", b"5", next_run, 0, command).encode(), AT)
    assert read_mark(machine)[0].runs == ((RUN, 1), (next_run, 2))


@dataclass(frozen=True)
class Fail(typed.Command[Shop, None]):
    text: str

    def apply(self, shop, at):
        raise CommandFailed(self.text)


@dataclass(frozen=True)
class Enqueue(typed.Command[Shop, None]):
    def apply(self, shop, at):
        outbox.enqueue("mail", b"payload", to_bytes({}))


def test_only_a_command_that_may_succeed_later_leaves_the_mark(monkeypatch):
    monkeypatch.setattr(outbox, "KIND_BYTES_MAX", 1)
    machine = typed.Machine(Shop, Fail, Enqueue, check_determinism=False)
    for command in (Refund("unknown"), Enqueue(), removal_command("mail", 1)):
        assert isinstance(try_apply(machine, sent(1, command)), str)
        assert read_mark(machine)[0].number == 0
    text = "quota exceeded: this customer's plan"
    assert try_apply(machine, sent(1, Fail(text))) == text
    assert read_mark(machine)[1] == {1: (Verdict.REJECTED, text.encode())}


def test_outcomes_survive_every_kind_of_copy_until_they_are_acknowledged():
    machine = without_refunds()
    for number, command in enumerate([Sell("a"), Sell("gone"), "skipped"], 1):
        try_apply(machine, sent(number, command))
    expected = {1: (0, b"\1"), 2: (2, b"no gone left"), 3: (2, b"skipped")}
    restored = without_refunds()
    restored.restore(list(machine.snapshot()))
    for copy in (machine, restored, machine._fork(), machine.copy_for_queries()()):
        assert read_mark(copy) == ((3, b"3", ((RUN, 1),)), expected)
    machine.apply(sent(4, Sell("b"), settled=2), AT)
    assert list(read_mark(machine)[1]) == [3, 4]
    machine.apply(marks.acknowledgment_command(QUEUE, 4), AT)
    assert read_mark(machine) == ((4, b"4", ((RUN, 1),)), {})


def test_replicas_that_word_a_rejection_differently_have_equal_digests():
    digests, snapshots = set(), set()
    for text in ("sold out", "this item is sold out"):
        machine = typed.Machine(Shop, Fail)
        try_apply(machine, sent(1, Fail(text)))
        chunks = tuple(machine.snapshot())
        digest = SnapshotDigest(SnapshotHead(1, 1, 1, b"", ()))
        list(digest.hash_parts(SnapshotPart("shop", chunk) for chunk in chunks))
        digests.add((digest.digest(), chunks_digest(chunks)))
        snapshots.add(chunks)
    assert (len(snapshots), len(digests)) == (2, 1)


def test_results_beyond_the_budget_and_purged_ones_keep_their_verdict(monkeypatch):
    monkeypatch.setattr(marks, "RESULT_BYTES_MAX", 1)
    machine = without_refunds()
    for number, item in enumerate(["a", "b", "gone secret"], 1):
        try_apply(machine, sent(number, Sell(item)))
    assert [verdict for verdict, _ in read_mark(machine)[1].values()] == [0, 1, 2]
    machine._paxos_purge()
    assert [verdict for verdict, _ in read_mark(machine)[1].values()] == [1, 1, 2]
    assert b"secret" not in b"".join(machine.snapshot())


def test_sent_commands_are_unknown_below_feature_level_10():
    machine = at_level(without_refunds(), 9)
    assert try_apply(machine, sent(1, Sell("a"))) == NOT_KNOWN


def test_history_shows_a_sent_command_without_its_wrapper():
    assert decode_command(without_refunds(), sent(1, Sell("a"))) == Sell("a")


@dataclass(frozen=True)
class Draw(typed.Command[Shop, list[str]]):
    def apply(self, shop, at):
        for kind in ("mail", "mail", "charge"):
            outbox.enqueue(kind, b"", to_bytes({}))
        return [str(at.uuid()), str(at.uuid()), str(at.random.random())]


def drawn_values(at, **place):
    machine = typed.Machine(Shop, Draw, version=at.version)
    command = marks.SentCommand(QUEUE, 1, b"", b"1", RUN, 0, typed.request_bytes(Draw()))
    values = from_bytes(machine.apply(command._replace(**place).encode(), at))
    rows = from_bytes(machine.watch(outbox.watch_query(("mail", "charge"))))
    return [*values, *(outbox.Entry(*each).id_suffix for *_, entries in rows for each in entries)]


def test_resent_command_keeps_its_random_values_and_task_ids_in_any_slot_version_and_queue():
    assert drawn_values(AT) == drawn_values(Stamp(9, 3, 77).at_version(2), queue_id=b"c" * 12)


def test_resent_command_keeps_its_values_whatever_random_bytes_its_batch_has():
    first, second = Stamp(1, 0, 0), Stamp(9, 3, 77)
    first._entropy, second._entropy = b"first", b"second"
    assert drawn_values(first) == drawn_values(second)
    # Below level 13, only ``at.random`` has another generator.
    assert len({*drawn_values(first), *drawn_values(AT)}) == 7


@pytest.mark.parametrize("other", [{"number": 2}, {"digest": b"2"}, {"run_id": b"s" * 12}])
def test_different_sent_commands_share_no_random_value_or_task_id(other):
    assert len({*drawn_values(AT), *drawn_values(AT, **other)}) == 12
