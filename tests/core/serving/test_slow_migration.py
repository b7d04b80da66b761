"""A slow migration pauses commands once: in the final rehearsal, whose result is then kept."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from paxos import codec, typed
from paxos.core.config import FEATURE
from paxos.core.consensus.value import Value
from paxos.core.ids import Instant, Voter
from paxos.core.messages import Activate, OpenSession, Rehearse, Submit
from paxos.core.serving.executor import Executor
from paxos.core.serving.hooks import make_empty_copies
from paxos.core.serving.rehearsal import FAILED_DIGEST, PENDING_DIGEST, RehearsalCoordinator
from paxos.core.serving.versions import encode_batch_item
from statemachines.typed.requests.base import Encoding, encode
from statemachines.typed.requests.idempotency import KEYED_COMMAND, KeyedCommand
from statemachines.typed.values.encoding import to_bytes
from tests.core.slow_code import FakeHost

TIMEOUT_S = 0.5


@dataclass
class Book(typed.State):
    notes: dict[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Note(typed.Command[Book, None]):
    text: str

    def apply(self, book, at):
        book.notes[len(book.notes)] = self.text


class Member:
    """An executor at version 1 with the code of version 2, whose migration takes 3 s."""

    def __init__(self, *, has_threads=True, rehearses=True, machine=None, declared=True):
        self.host, self.migrations, self._requests = FakeHost(), 0, 0
        self.host.has_threads = has_threads
        self.machine = machine or typed.Machine(
            Book,
            Note,
            version=2,
            migrate=self._migrate,
            check_determinism=False,
            background_rehearsal=declared,
        )
        self.executor = Executor({"m": self.machine}, codec.unpack_batch, 10, 10)
        self.rehearsals = RehearsalCoordinator(Voter(1, 1), self.executor, TIMEOUT_S)
        self.rehearsals.host = self.host
        self.executor.versions.on_rehearse = self.rehearsals.begin if rehearses else None
        self.apply(self.activation(1, epoch=0), OpenSession(1))
        self.write("first")

    def _migrate(self, book, at):
        self.migrations += 1
        self.host.spend(3.0)
        if "bad" in book.notes.values():
            raise ValueError("a bad note")
        book.notes[-1] = f"{len(book.notes)} notes at slot {at.slot}, {at.time}, {at.feature}"

    def activation(self, version, epoch=1, digest=b""):
        code = self.machine if version == 2 else typed.Machine(Book, Note)
        schema = code.common_schema(version, [code.describe()], b"", True)
        return Activate("m", epoch, version, schema, digest)

    def apply(self, *items, feature=FEATURE):
        commands = b"".join(
            codec.wrap_submission(codec.encode_submission(item))
            if isinstance(item, Submit | OpenSession)
            else encode_batch_item(item)
            for item in items
        )
        slot = self.executor.applied_through + 1
        self.executor.apply(slot, Value(slot * 10, commands, None, slot * 10), feature)

    def write(self, text):
        self._requests += 1
        keyed = KeyedCommand(text, b"digest", 10**9, encode(Note(text), Encoding.EXACT))
        self.apply(Submit(1, self._requests, 0, "m", (to_bytes((KEYED_COMMAND, keyed)),)))

    def advance(self, now=0.0):
        while self.host.jobs:
            job = self.host.run_job().job
            job.on_finished(job, Instant(now, 0), [])
        self.rehearsals.advance(Instant(now, 0))
        return self.digest

    @property
    def digest(self):
        return next(self.rehearsals.reports()).digest

    def rehearse_twice(self):
        self.apply(Rehearse("m", 2, b""))
        self.write("meanwhile")
        self.apply(Rehearse("m", 2, self.advance() or b"replayed"))
        return self.advance()


def test_full_rehearsal_runs_in_the_background_and_gives_the_same_digest():
    member, inline = Member(), Member(has_threads=False)
    for each in (member, inline):
        each.apply(Rehearse("m", 2, b""))
        each.write("meanwhile")
    assert (member.migrations, member.digest) == (0, PENDING_DIGEST)
    assert member.advance() == inline.advance() != PENDING_DIGEST
    assert dict(member.machine.state.notes) == {0: "first", 1: "meanwhile"}


@pytest.mark.parametrize("declared", [None, False])
def test_migration_with_a_shared_object_is_rehearsed_inline(declared):
    member, background = Member(declared=declared), Member()
    for each in (member, background):
        each.apply(Rehearse("m", 2, b""))
    assert (member.migrations, member.host.jobs) == (1, [])
    assert member.advance() == background.advance() != PENDING_DIGEST
    reports = [(each.call, each.shared_object) for each, _ in member.host.kept_inline]
    expected = [("the migration to version 2", "Member._migrate")]
    assert reports == (expected if declared is None else [])


def add_many_notes(book, at):
    book.notes.update({-number: "note" * 100 for number in range(1, 1000)})


def test_migration_that_shares_nothing_needs_no_declaration():
    member = Member(machine=typed.Machine(Book, Note, version=2, migrate=add_many_notes))
    member.apply(Rehearse("m", 2, b""))
    assert len(member.host.jobs) == 1
    assert member.advance() not in (PENDING_DIGEST, FAILED_DIGEST)


SEEN = []


@dataclass
class NoisyBook(Book):
    def __post_init__(self):
        SEEN.clear()


@dataclass
class BookWithHelper(Book):
    def forget(self):
        SEEN.clear()


@pytest.mark.parametrize(("state", "has_copy"), [(BookWithHelper, True), (NoisyBook, False)])
def test_thread_restores_a_snapshot_unless_a_constructor_uses_a_shared_object(state, has_copy):
    machine = typed.Machine(state, check_determinism=False)
    assert (make_empty_copies({"m": machine}) is not None) == has_copy


@pytest.mark.parametrize(("feature", "migrations"), [(FEATURE, 2), (FEATURE + 1, 3)])
def test_kept_result_equals_the_replayed_migration(feature, migrations):
    member, replay = Member(), Member(rehearses=False)
    replay.executor.versions.verify_migrations = feature == FEATURE
    digest = member.rehearse_twice()
    replay.rehearse_twice()
    for each in (member, replay):
        each.apply(each.activation(2, digest=digest), feature=feature)
        each.write("after")
    assert (member.migrations, replay.migrations) == (migrations, 1)
    assert member.executor.digest() == replay.executor.digest()
    assert dict(member.machine.state.notes) == dict(replay.machine.state.notes)


def test_kept_result_is_dropped_once_another_slot_is_applied():
    member = Member()
    digest = member.rehearse_twice()
    member.write("late")
    member.executor.versions.verify_migrations = False
    member.apply(member.activation(2, digest=digest))
    assert "late" in member.machine.state.notes.values()
    assert member.migrations == 3


def test_unused_result_is_freed():
    member = Member()
    member.rehearse_twice()
    member.write("late")
    member.advance()
    assert not member.executor.versions.prepared_migrations


def test_pause_allows_for_the_migration_even_if_the_clock_was_read_before_it():
    member = Member()
    member.rehearse_twice()
    is_pausing = [member.rehearsals.awaits_peers(Instant(now, 0)) for now in (9.4, 9.6)]
    assert is_pausing == [True, False]


def test_new_rehearsal_cancels_the_one_in_the_background():
    member = Member()
    member.apply(Rehearse("m", 2, b""))
    member.write("bad")
    member.apply(Rehearse("m", 2, b""))
    assert member.host.canceled == member.host.jobs[:1]
    assert member.advance() == FAILED_DIGEST
    assert "a bad note" in member.rehearsals.error("m", [])


def test_failed_copy_fails_the_rehearsal(monkeypatch):
    member = Member()
    monkeypatch.setattr(member.machine, "_copy_for_rehearsal", lambda: 1 / 0)
    member.apply(Rehearse("m", 2, b""))
    assert member.advance() == FAILED_DIGEST


@dataclass
class TitledBook(typed.State):
    notes: dict[int, str] = field(default_factory=dict)
    title: str = ""


@pytest.mark.parametrize(("state", "copies"), [(Book, 0), (TitledBook, 1)])
def test_switch_without_a_migration_copies_the_state_only_for_another_class(state, copies):
    def start(has_threads):
        machine = typed.Machine(state, version=2, previous=typed.Machine(Book, Note))
        member = Member(has_threads=has_threads, machine=machine)
        member.apply(Rehearse("m", 2, b""))
        return member

    member, reference = start(True), start(False)
    assert len(member.host.jobs) == copies
    member.write("during the rehearsal")
    assert member.advance() == reference.advance() not in (PENDING_DIGEST, FAILED_DIGEST)
